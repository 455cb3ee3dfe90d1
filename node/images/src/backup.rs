//! The images that no registry has, for backups: each as a tar archive in OCI's layout.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use serde_json::json;
use skein_model::runtime::reference::familiar;
use tokio::io::AsyncReadExt as _;

use crate::fetch::Origin;
use crate::peers::open_at;
use crate::report::{Image, Pin, View};
use crate::service::Images;
use crate::{Body, Error, Result, archive};

/// The most bytes of a blob in one piece. Pieces begin where blobs do, so a backup stores a layer once, however many images have it.
const PIECE_BYTES: u64 = 2 << 20;
const BLOCK_BYTES: u64 = 512;

enum Piece {
    Made(Vec<u8>),
    /// A file, an offset and a length.
    Stored(PathBuf, u64, u64),
}

/// The build of a name that pods run, or else the newest one.
fn build_of<'a>(view: &'a View, name: &str) -> Option<&'a Image> {
    let pins = view.pins().filter(|pin| pin.name == name && pin.image.is_own);
    let named = view.peers.values().flat_map(|peer| &peer.report.named);
    let named = named.filter(|named| named.name == name && named.image.is_own);
    let pinned = pins.max_by_key(|pin| pin.made_ms).map(|pin| &pin.image);
    pinned.or_else(|| named.max_by_key(|named| named.created_ms).map(|named| &named.image))
}

fn header(path: &str, size: u64) -> io::Result<Piece> {
    let mut header = tar::Header::new_gnu();
    header.set_path(path)?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o644);
    header.set_size(size);
    header.set_cksum();
    Ok(Piece::Made(header.as_bytes().to_vec()))
}

/// Reads a piece, and fills its last block.
async fn read(piece: Piece) -> io::Result<Bytes> {
    let mut bytes = match piece {
        Piece::Made(bytes) => bytes,
        Piece::Stored(path, offset, length) => {
            let mut bytes = vec![0; length as usize];
            open_at(&path, offset).await?.read_exact(&mut bytes).await?;
            bytes
        }
    };
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES as usize), 0);
    Ok(bytes.into())
}

impl Images {
    /// The familiar names of the cluster's tags and of the builds among `used`, each with whether a machine that is up has it.
    pub fn own(&self, used: BTreeSet<String>) -> BoxFuture<'_, Result<BTreeMap<String, bool>>> {
        Box::pin(async move {
            let (view, mut own) = (self.need_view().await?, BTreeMap::<String, bool>::new());
            for name in used.iter().filter_map(|name| familiar(name)) {
                own.extend(build_of(&view, &name).map(|image| (name.clone(), view.has(&image.program))));
            }
            own.extend(view.tags.values().map(|tag| (tag.name.clone(), !view.holders(&tag.digest).is_empty())));
            Ok(own)
        })
    }

    /// An image that [`Images::own`] names, in pieces of at most 2 MiB.
    pub fn export_own(self: Arc<Self>, name: String) -> BoxFuture<'static, Result<Body>> {
        Box::pin(async move {
            let view = self.need_view().await?;
            let (origin, tagged) = (Origin::new(&view), view.tags.get(&name).map(|tag| tag.digest.clone()));
            let root = match (tagged, build_of(&view, &name).cloned()) {
                (Some(root), _) => {
                    Box::pin(self.fetch_tree(&origin, &root)).await?;
                    root
                }
                (None, Some(image)) => {
                    let (owner, architecture) = (String::new(), image.architecture.clone());
                    let pin = Pin { owner, name, architecture, image, made_ms: 0, renewed_ms: 0 };
                    Box::pin(self.gather(&origin, &pin)).await?
                }
                (None, None) => return Err(Error::Missing("no machine that is up has it".to_owned())),
            };
            let (manifest, tree) = (self.store.manifest(&root).await?, self.store.tree(&root).await?);
            let described = json!({"mediaType": manifest.media_type(), "digest": root, "size": self.store.size(&root)});
            let (layout, index) =
                (json!({"imageLayoutVersion": "1.0.0"}), json!({"schemaVersion": 2, "manifests": [described]}));
            let mut pieces: Vec<Piece> = Vec::new();
            for (path, text) in [("oci-layout", layout.to_string()), ("index.json", index.to_string())] {
                pieces.extend([header(path, text.len() as u64)?, Piece::Made(text.into_bytes())]);
            }
            for digest in tree {
                // The backup must not keep a damaged blob under a sound name.
                self.store.check(&digest).await?;
                let size = self.store.size(&digest).ok_or_else(|| Error::Corrupt(digest.clone()))?;
                pieces.push(header(&format!("blobs/sha256/{}", digest.hex()), size)?);
                for offset in (0..size).step_by(PIECE_BYTES as usize) {
                    pieces.push(Piece::Stored(self.store.path(&digest), offset, PIECE_BYTES.min(size - offset)));
                }
            }
            pieces.push(Piece::Made(vec![0; 2 * BLOCK_BYTES as usize]));
            Ok(stream::iter(pieces).then(read).boxed())
        })
    }

    /// Makes what [`Images::export_own`] wrote a tag of the cluster. Returns a warning if only this disk has it.
    pub fn import_own(self: Arc<Self>, name: String, body: Body) -> BoxFuture<'static, Result<Option<String>>> {
        Box::pin(async move {
            let _in_use = self.in_use.read().await;
            let root = archive::import_all(&self.store, body).await?;
            let (_, warning) = Box::pin(self.set_tag(name, &root)).await?;
            Ok(warning)
        })
    }
}
