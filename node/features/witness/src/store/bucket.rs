//! The witness in an S3 bucket. A file is created by one `PUT` with `If-None-Match: *`.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode};
use skein_backup::Location;
use tokio::runtime::{Builder, Runtime};

use super::{MAX_FILE_BYTES, MAX_NAMES, Store, StoreError};

pub(super) struct Bucket {
    location: Location,
    client: Arc<dyn ObjectStore>,
    folder: String,
    runtime: Runtime,
}

impl Bucket {
    pub(super) fn open(location: Location, folder: &str) -> Result<Self, StoreError> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|source| StoreError::File { action: "starting timers", source })?;
        let client = location.client().map_err(|error| StoreError::Bucket(location.explain(error.to_string())))?;
        Ok(Bucket { location, client, folder: folder.to_owned(), runtime })
    }

    fn path(&self, name: &str) -> Path {
        Path::from_iter([self.folder.as_str(), name])
    }

    /// The innermost cause says what happened. The others repeat the URL and count retries.
    fn failed(&self, error: &Error) -> StoreError {
        let error: &(dyn std::error::Error + 'static) = error;
        let causes = || std::iter::successors(Some(error), |cause| cause.source());
        let words = self.location.explain(causes().last().unwrap_or(error).to_string());
        // A server's own error is XML, of which the user needs only this.
        let message = words.split_once("<Message>").and_then(|(_, rest)| rest.split_once("</Message>"));
        let words = Vec::from_iter(message.map_or(&*words, |(message, _)| message).split_whitespace()).join(" ");
        match causes().find_map(|cause| cause.downcast_ref::<reqwest::Error>()) {
            Some(transport) if transport.is_timeout() => StoreError::Silent,
            Some(_) => StoreError::Unreachable(words),
            None => StoreError::Bucket(words),
        }
    }
}

impl Store for Bucket {
    fn create(&self, name: &str, content: &[u8]) -> Result<bool, StoreError> {
        let path = self.path(name);
        match self.runtime.block_on(self.client.put_opts(&path, content.to_vec().into(), PutMode::Create.into())) {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(self.failed(&error)),
        }
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        let read = async {
            let found = self.client.get(&self.path(name)).await?;
            if found.meta.size > MAX_FILE_BYTES { Ok(None) } else { found.bytes().await.map(Some) }
        };
        match self.runtime.block_on(read) {
            Ok(Some(content)) => Ok(Some(content.into())),
            Ok(None) => Err(StoreError::Garbled(name.to_owned())),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(&error)),
        }
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        match self.runtime.block_on(self.client.delete(&self.path(name))) {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(&error)),
        }
    }

    fn list(&self) -> Result<Vec<String>, StoreError> {
        let folder = Path::from(self.folder.as_str());
        let listing = async { self.client.list(Some(&folder)).take(MAX_NAMES).try_collect::<Vec<_>>().await };
        let files = self.runtime.block_on(listing).map_err(|error| self.failed(&error))?;
        Ok(files.iter().filter_map(|file| file.location.filename()).map(str::to_owned).collect())
    }
}
