//! A project's source: the files and variables of its last `up`, stored in the Secret of its record. Every command can then run from any
//! peer with `-p NAME`, and the dashboard can edit the project.
//!
//! 1. The source gives the same objects as the directory that it was captured from. So it has every file that loading reads, the
//!    files that services have as copies, and the shell variables that have an effect.
//! 2. A source that cannot do so is *partial*, and is never deployed: a missing copy would silently become a path of the host.
//! 3. The source shares the record's Secret, so a rollback restores both.

mod capture;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skein_values::compose::{SOURCE_FILE_KEY, SOURCE_VARIABLES_KEY};

use crate::files::{FileEntry, FilePermissions, ProjectFiles, join};
use crate::load::LoadOptions;
use crate::problem::Problem;
use crate::variables::Variables;

/// The key in the record's Secret for everything but the two texts.
const LAYOUT_KEY: &str = "layout";
/// The largest source that is stored, in bytes: half of what a Secret holds.
const MAX_SOURCE_BYTES: usize = 512 << 10;
/// The relative paths of a pasted project are below a directory of its name in this directory.
const PASTED_ROOT: &str = "/srv";
/// The mode of a file that only loading reads. A file with this mode never becomes a copy.
const PRIVATE_MODE: u32 = 0o600;

/// The files and variables that define a project.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProjectSource {
    /// The first Compose file.
    pub text: String,
    /// The `.env` file, or the last `--env-file`.
    pub variables: String,
    layout: SourceLayout,
}

/// Everything but the two texts. Paths are absolute, as on the computer where `up` ran.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SourceLayout {
    #[serde(rename = "folder")]
    dir: PathBuf,
    compose_files: Vec<PathBuf>,
    env_files: Vec<PathBuf>,
    shell: Variables,
    files: BTreeMap<PathBuf, StoredFile>,
    /// Who may read the files of secrets and configs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    access: BTreeMap<PathBuf, FilePermissions>,
    /// The directories that services mount as copies, and their subdirectories. No other directory can be listed.
    #[serde(rename = "copiedFolders")]
    copied_dirs: BTreeSet<PathBuf>,
    /// The services of inactive profiles whose copies were not captured.
    uncaptured_services: BTreeSet<String>,
    is_partial: bool,
    is_pasted: bool,
    /// Who has edited the source of a directory in the dashboard.
    edited_by: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredFile {
    mode: u32,
    /// In base64.
    content: String,
}

impl ProjectSource {
    /// The source of a project that was pasted into the dashboard.
    pub fn pasted(project: &str, text: String, variables: String) -> Self {
        let dir = Path::new(PASTED_ROOT).join(project);
        let layout = SourceLayout {
            compose_files: vec![dir.join(SOURCE_FILE_KEY)],
            dir,
            is_pasted: true,
            ..SourceLayout::default()
        };
        ProjectSource { text, variables, layout }
    }

    /// Reads the source in a record's Secret.
    pub(crate) fn from_secret(secret: &Value, project: &str) -> Option<Self> {
        let decode = |key: &str| String::from_utf8(STANDARD.decode(secret["data"][key].as_str()?).ok()?).ok();
        let (text, variables) = (decode(SOURCE_FILE_KEY)?, decode(SOURCE_VARIABLES_KEY).unwrap_or_default());
        match decode(LAYOUT_KEY) {
            // Before 0.6, only pasted projects had a stored source, which had no layout.
            None => Some(ProjectSource::pasted(project, text, variables)),
            Some(layout) => Some(ProjectSource { text, variables, layout: serde_json::from_str(&layout).ok()? }),
        }
    }

    /// The keys of the record's Secret, in base64. `None`: the source is too large, or has a path that is not UTF-8.
    pub(crate) fn data(&self) -> Option<BTreeMap<&'static str, String>> {
        let layout = (!self.layout.is_pasted).then(|| serde_json::to_string(&self.layout)).transpose().ok()?;
        let texts = [
            (SOURCE_FILE_KEY, Some(&self.text)),
            (SOURCE_VARIABLES_KEY, Some(&self.variables)),
            (LAYOUT_KEY, layout.as_ref()),
        ];
        let texts = texts.into_iter().filter_map(|(key, text)| Some((key, text?)));
        let bytes: usize = texts.clone().map(|(_, text)| text.len()).sum();
        (bytes <= MAX_SOURCE_BYTES).then(|| texts.map(|(key, text)| (key, STANDARD.encode(text))).collect())
    }

    /// Whether the record's Secret can hold the source.
    pub fn is_storable(&self) -> bool {
        self.data().is_some()
    }

    /// Whether the project was pasted into the dashboard.
    pub fn is_pasted(&self) -> bool {
        self.layout.is_pasted
    }

    /// Whether the source can be deployed (rule 2).
    pub fn is_complete(&self) -> bool {
        !self.layout.is_partial
    }

    /// The options that load the project from this source.
    pub fn options(&self, project: &str) -> LoadOptions {
        let SourceLayout { dir, compose_files, env_files, shell, .. } = self.layout.clone();
        let name = Some(project.to_owned()).filter(|name| !name.is_empty());
        LoadOptions {
            current: dir.clone(),
            shell,
            files: compose_files,
            env_files,
            dir: Some(dir),
            name,
            ..LoadOptions::default()
        }
    }

    /// Checks that these services can be deployed from the source (rule 2).
    ///
    /// # Errors
    /// When a service needs files that the source lacks.
    pub fn check(&self, services: &BTreeSet<String>) -> Result<(), Problem> {
        let subject = match self.layout.uncaptured_services.intersection(services).next() {
            _ if self.layout.is_partial => "this project",
            Some(service) => service,
            None => return Ok(()),
        };
        let dir = self.layout.dir.display();
        Err(Problem::plain(format!(
            "{subject} needs local files that the cluster does not store; run this command in {dir}"
        )))
    }

    /// The source with new texts. A variable that the edit sets no longer comes from the shell of the last `up`.
    pub fn edited(&self, text: String, variables: String, user: &str) -> Self {
        if (&text, &variables) == (&self.text, &self.variables) {
            return self.clone();
        }
        let mut layout = self.layout.clone();
        let is_new = |line: &&str| self.variables.lines().all(|old| old != *line);
        let assigned = BTreeSet::from_iter(variables.lines().filter(is_new).filter_map(assigned_name));
        layout.shell.retain(|name, _| !assigned.contains(name.as_str()));
        layout.edited_by = (!layout.is_pasted).then(|| user.to_owned());
        ProjectSource { text, variables, layout }
    }

    /// The source of a project of another name, in the directory that a pasted project would have. `None`: a file is outside of the
    /// project's directory, so that a relative path would no longer lead to it.
    pub(crate) fn renamed(&self, project: &str) -> Option<Self> {
        let (old, dir) = (&self.layout, Path::new(PASTED_ROOT).join(project));
        let moved = |path: &PathBuf| Some(join(&dir, path.strip_prefix(&old.dir).ok()?));
        let layout = SourceLayout {
            compose_files: old.compose_files.iter().map(moved).collect::<Option<_>>()?,
            env_files: old.env_files.iter().map(moved).collect::<Option<_>>()?,
            files: old.files.iter().map(|(path, file)| Some((moved(path)?, file.clone()))).collect::<Option<_>>()?,
            access: old.access.iter().map(|(path, access)| Some((moved(path)?, *access))).collect::<Option<_>>()?,
            copied_dirs: old.copied_dirs.iter().map(moved).collect::<Option<_>>()?,
            dir: dir.clone(),
            ..old.clone()
        };
        Some(ProjectSource { layout, ..self.clone() })
    }

    /// The names of the variables that come from the shell of the last `up`.
    pub fn shell_variables(&self) -> impl Iterator<Item = &str> {
        self.layout.shell.keys().map(String::as_str)
    }

    /// The warning for an `up` from a directory that replaces what was written in the dashboard.
    pub fn overwrite_warning(&self, new: &ProjectSource, project: &str) -> Option<String> {
        let origin = match &self.layout.edited_by {
            Some(user) => format!("{user} has edited {project} in the dashboard"),
            None if self.layout.is_pasted => format!("{project} was pasted into the dashboard"),
            None => return None,
        };
        ((&self.text, &self.variables) != (&new.text, &new.variables)).then(|| {
            format!(
                "{origin}, and this directory's files replace that version; skein undo rolls that back. To see that \
                 version first, run in another directory: skein compose -p {project} config"
            )
        })
    }

    /// The path of [`ProjectSource::variables`].
    pub fn variables_path(&self) -> PathBuf {
        self.layout.env_files.last().cloned().unwrap_or_else(|| self.layout.dir.join(".env"))
    }

    /// The content of one of the two files that can be edited.
    fn editable(&self, path: &Path) -> Option<&str> {
        if self.layout.compose_files.first().is_some_and(|first| first == path) {
            return Some(&self.text);
        }
        (path == self.variables_path()).then_some(&self.variables)
    }

    /// The paths in a copied directory. `None`: there is no such directory.
    fn children(&self, dir: &Path) -> Option<BTreeSet<PathBuf>> {
        let SourceLayout { files, copied_dirs, .. } = &self.layout;
        if !copied_dirs.iter().any(|root| dir.starts_with(root)) {
            return None;
        }
        let child = |path: &PathBuf| Some(dir.join(path.strip_prefix(dir).ok()?.components().next()?));
        let children: BTreeSet<PathBuf> = files.keys().chain(copied_dirs).filter_map(child).collect();
        (!children.is_empty() || copied_dirs.contains(dir)).then_some(children)
    }
}

/// The variable that a line of `.env` sets.
fn assigned_name(line: &str) -> Option<&str> {
    line.split_once('=')?.0.split_whitespace().next_back()
}

impl ProjectFiles for ProjectSource {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        if let Some(text) = self.editable(path) {
            return Ok(text.as_bytes().to_vec());
        }
        let message = "the cluster does not store this file; run skein compose up in a directory that has it";
        let file = self.layout.files.get(path).ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, message))?;
        STANDARD.decode(&file.content).map_err(io::Error::other)
    }

    fn entry(&self, path: &Path) -> Option<FileEntry> {
        let mode = self.layout.files.get(path).map_or(PRIVATE_MODE, |file| file.mode);
        match self.read(path) {
            Ok(content) => Some(FileEntry::File { mode, bytes: content.len() as u64 }),
            Err(_) => self.children(path).map(|_| FileEntry::Dir),
        }
    }

    fn access(&self, path: &Path) -> Option<FilePermissions> {
        self.layout.access.get(path).copied()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.children(dir).map(Vec::from_iter).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn is_stored_source(&self) -> bool {
        true
    }
}
