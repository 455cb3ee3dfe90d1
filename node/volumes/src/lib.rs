//! Replicated volumes: copies on disk, their replication, and mounts.
