// Reads a text file that the user has chosen. It accepts the same encodings as `decode_text` in skein-values.

/**
 * Decodes UTF-8, or UTF-16 that starts with a byte order mark. Unlike `file.text()`, it rejects invalid bytes.
 * @param {File} file
 */
export async function readText(file) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  let encoding = 'UTF-8';
  if (bytes[0] === 0xff && bytes[1] === 0xfe) encoding = 'UTF-16LE';
  if (bytes[0] === 0xfe && bytes[1] === 0xff) encoding = 'UTF-16BE';
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch (cause) {
    throw new Error(`${file.name} is not valid ${encoding}. Save the file as UTF-8.`, { cause });
  }
}
