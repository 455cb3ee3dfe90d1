//! Parses a backup's objects while their chunks arrive, so that their text is never in memory as a whole.

use std::io::{self, BufReader, Cursor, Read};

use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use tokio::sync::mpsc;

use crate::cluster::State;
use crate::error::{Error, Result};

/// `name` is that of the backup.
pub(super) async fn read(mut chunks: BoxStream<'static, Result<Vec<u8>>>, name: &str) -> Result<State> {
    let (sender, receiver) = mpsc::channel(1);
    let text = BufReader::new(Text { receiver, chunk: Cursor::default() });
    let parser = tokio::task::spawn_blocking(move || serde_json::from_reader(text));
    while let Some(chunk) = chunks.try_next().await.map_err(|it| it.about(format!("the objects of backup {name}")))? {
        // The parser has failed, and says why.
        if sender.send(chunk).await.is_err() {
            break;
        }
    }
    drop(sender);
    let parsed = parser.await.map_err(Error::other)?;
    parsed.map_err(|error| Error::Other(format!("backup {name} cannot be read ({error}); upgrade skein")))
}

struct Text {
    receiver: mpsc::Receiver<Vec<u8>>,
    chunk: Cursor<Vec<u8>>,
}

impl Read for Text {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.position() == self.chunk.get_ref().len() as u64 {
            let Some(next) = self.receiver.blocking_recv() else { return Ok(0) };
            self.chunk = Cursor::new(next);
        }
        self.chunk.read(buffer)
    }
}
