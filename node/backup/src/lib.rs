//! Encrypted, deduplicated backups in a folder or an S3 bucket.
