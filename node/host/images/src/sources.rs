//! Where the engine's images came from.
//!
//! An engine notes under which names with digests it has pulled an image. Those that this node gives it come from loopback, so the
//! node keeps that note itself: without it such an image would pass for a build, and could not be found by its digest. The note must
//! last as long as the images, which outlast the data directory. So a copy is in the engine's own folder.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use skein_folders::{AtomicFile, Durability};

use crate::Engine;
use crate::choice::repository;
use crate::oci::Digest;
use crate::report::Image;
use crate::service::Images;

/// The copy's file.
const FILE: &str = "skein-pulls.json";
/// The most digests of one program in one repository. Any other one goes for a new one.
const MAX_ROOTS: usize = 16;

/// By program and repository.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Sources(BTreeMap<Digest, BTreeMap<String, Source>>);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Source {
    /// The manifests and indexes that lead to the program.
    roots: BTreeSet<Digest>,
    /// Whether all pods of this node may run it, as after a `docker pull`.
    is_open: bool,
}

impl Sources {
    /// Notes that a registry has an image under a name. Does nothing for one of the cluster's own.
    pub(crate) fn note(&mut self, name: &str, image: &Image, is_open: bool) {
        if !image.is_own {
            self.add(&image.program, repository(name), image.root.iter()).is_open |= is_open;
        }
    }

    pub(crate) fn add<'a>(
        &mut self,
        program: &Digest,
        repository: &str,
        roots: impl Iterator<Item = &'a Digest>,
    ) -> &mut Source {
        let source = self.0.entry(program.clone()).or_default().entry(repository.to_owned()).or_default();
        for root in roots {
            if !source.roots.contains(root) && source.roots.len() >= MAX_ROOTS {
                source.roots.pop_first();
            }
            source.roots.insert(root.clone());
        }
        source
    }

    /// Takes names and digests from a copy. Who may run an image is each cluster's own matter.
    fn merge(&mut self, copy: &Sources) {
        for (program, sources) in &copy.0 {
            for (repository, source) in sources {
                self.add(program, repository, source.roots.iter());
            }
        }
    }

    pub(crate) fn retain(&mut self, programs: &BTreeSet<Digest>) {
        self.0.retain(|program, _| programs.contains(program));
    }

    pub(crate) fn repositories(&self, program: &Digest) -> impl Iterator<Item = &String> {
        self.0.get(program).into_iter().flat_map(BTreeMap::keys)
    }

    fn get(&self, program: &Digest, name: &str) -> Option<&Source> {
        self.0.get(program)?.get(repository(name))
    }

    pub(crate) fn is_open(&self, program: &Digest, name: &str) -> bool {
        self.get(program, name).is_some_and(|source| source.is_open)
    }

    /// Whether a name with a digest leads to a program.
    pub(crate) fn leads_to(&self, name: &str, program: &Digest) -> bool {
        let root = name.split_once('@').and_then(|(_, digest)| Digest::parse(digest).ok());
        root.zip(self.get(program, name)).is_some_and(|(root, source)| source.roots.contains(&root))
    }
}

impl Images {
    /// Makes the note and its copy agree, for the programs that the engine has. Only the copy's use is lost if that fails, as it does
    /// for a daemon that may not write there.
    pub(crate) async fn sync_sources(&self, engine: &dyn Engine, programs: &BTreeSet<Digest>) {
        let Some(folder) = engine.folder().await else { return };
        let _turn = self.saved.lock().await;
        if let Err(error) = self.sync_sources_in(&folder, programs).await {
            tracing::debug!(%error, folder = %folder.display(), "the engine's folder has no note of pulled images");
        }
    }

    async fn sync_sources_in(&self, folder: &Path, programs: &BTreeSet<Digest>) -> io::Result<()> {
        let file = folder.join(FILE);
        let copy: Sources = match tokio::fs::read(&file).await {
            // A crash may have cut it short. Then it is written anew.
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Sources::default(),
            Err(error) => return Err(error),
        };
        let mut all = copy.clone();
        all.merge(&self.kept.lock().sources);
        all.retain(programs);
        self.kept.lock().sources.merge(&all);
        if all != copy {
            let (file, content) = (AtomicFile::new(file, Durability::None), serde_json::json!(all).to_string());
            tokio::task::spawn_blocking(move || file.write(content)).await??;
        }
        Ok(())
    }
}
