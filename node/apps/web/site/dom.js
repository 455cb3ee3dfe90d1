// Makes and updates elements without ever parsing HTML, so that whatever the cluster's objects say stays text.

const SVG_TAGS = new Set(['svg', 'use', 'path']);
/** Properties that `morph` carries over, since they are no attributes. */
const CARRIED = ['$onpress', '$oninput', '$onkeydown', '$onfile', '$embedded'];

const isAbsent = value => value === undefined || value === null || value === false;

/** An element: `h('a.row', { href, onpress, key, vars: { x: '4%' } }, child, 'text', condition && child)`. */
export function h(name, attributes = {}, ...children) {
  const [tag, ...classes] = name.split('.');
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS('http://www.w3.org/2000/svg', tag)
    : document.createElement(tag);
  if (classes.length) element.setAttribute('class', classes.join(' '));
  for (const [key, value] of Object.entries(attributes)) {
    if (isAbsent(value)) continue;
    if (key === 'vars') for (const [name, text] of Object.entries(value)) element.style.setProperty(`--${name}`, text);
    else if (key === 'key' || typeof value === 'function') element[`$${key}`] = value;
    else element.setAttribute(key, value === true ? '' : value);
  }
  for (const child of children.flat(Infinity)) if (!isAbsent(child) && child !== '') element.append(child);
  return element;
}

export const icon = name => h('svg.icon', { 'aria-hidden': 'true' }, h('use', { href: `#i-${name}` }));

/** A place for an element that updates itself, such as a log. `morph` does not look into it. */
export const embed = element => Object.assign(h('div.embedded', { key: element }), { $embedded: element });

/** Makes `shown` equal to `drawn` by changing only what differs, so that focus, selection and typing stay. */
export function morph(shown, drawn) {
  morphElement(shown, drawn);
  for (const place of shown.querySelectorAll('.embedded')) if (!place.firstChild) place.append(place.$embedded);
}

function morphElement(shown, drawn) {
  for (const name of CARRIED) shown[name] = drawn[name];
  if (drawn.$embedded) return;
  for (const { name } of [...shown.attributes]) if (!drawn.hasAttribute(name)) shown.removeAttribute(name);
  for (const { name, value } of drawn.attributes) {
    if (shown.getAttribute(name) === value) continue;
    // The content security policy forbids the attribute, but not the property.
    if (name === 'style') shown.style.cssText = value;
    else shown.setAttribute(name, value);
  }
  morphChildren(shown, drawn);
}

function morphChildren(shown, drawn) {
  // Children pair up by key, or else by their turn among those of their tag and first class.
  const identity = node => node.$key ?? `\0${node.nodeName} ${node.classList?.[0] ?? ''}`;
  const unpaired = Map.groupBy(shown.childNodes, identity);
  const pairs = [...drawn.childNodes].map(next => [unpaired.get(identity(next))?.shift(), next]);
  // Removing first saves moving the others, which would cost them their focus and scroll position.
  for (const left of unpaired.values()) for (const node of left) node.remove();
  let at = shown.firstChild;
  for (const [match, next] of pairs) {
    if (match && match === at) at = at.nextSibling;
    else shown.insertBefore(match ?? next, at);
    if (match instanceof Element) morphElement(match, next);
    else if (match && match.data !== next.data) match.data = next.data;
  }
}

addEventListener('click', event => {
  const pressed = event.target.closest?.('button, a, [role=option]');
  if (!pressed?.$onpress) return;
  event.preventDefault();
  pressed.$onpress(event);
});
addEventListener('input', event => event.target.$oninput?.(event));
addEventListener('keydown', event => event.target.$onkeydown?.(event));
// A file that is dropped anywhere goes to the element that takes files. The browser would leave the page to show it.
for (const type of ['dragover', 'drop']) {
  addEventListener(type, event => {
    if (!event.dataTransfer?.types.includes('Files')) return;
    event.preventDefault();
    if (type === 'drop') document.querySelector('.drop')?.$onfile(event.dataTransfer.files[0]);
  });
}
