//! Loads a Compose project as Docker Compose does. This is the first stage of `up`, and all of `config`.
//!
//! Each file is parsed ([`crate::yaml`]), its variables are interpolated ([`crate::variables`]), and its values are checked and expanded
//! to their long form ([`crate::canonical`]). Then `include` and `extends` are followed, the files are merged ([`crate::merge`]), and
//! [`resolve`] makes the [`Project`]. Every value keeps its file and line for error messages, and whether a variable has gone into it.
//!
//! All files are read through [`ProjectFiles`], so a project loads in the same way from a directory and from the source that the cluster stores.

mod consistency;
mod resolve;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::attributes::{FILE, SERVICE};
use crate::canonical::Canonicalizer;
use crate::files::{ProjectFiles, dir_of, join, read_text};
use crate::merge::{SettledAttribute, merge, settle};
use crate::problem::{Problem, ProblemList, SourcePosition, below};
use crate::project::Project;
use crate::variables::{VariableExpander, Variables};
use crate::yaml::{self, MAX_EXPANDED_BYTES, YamlData, YamlNode};

/// The most files that one project reads by `-f`, `include` and `extends`.
const MAX_FILES: usize = 256;
/// The longest chain of `include` or of `extends`.
const MAX_CHAIN: usize = 16;

/// The Compose files that are looked for if none is named, in this order.
pub const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The files of which the first that exists is merged into such a file.
pub const OVERRIDE_NAMES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

/// What the command line and the shell say.
#[derive(Debug, Clone, Default)]
pub struct LoadOptions {
    /// The current directory, absolute.
    pub current: PathBuf,
    /// The shell's variables.
    pub shell: Variables,
    /// `-f`; `-` is the standard input.
    pub files: Vec<PathBuf>,
    pub env_files: Vec<PathBuf>,
    /// `--project-directory`.
    pub dir: Option<PathBuf>,
    /// `-p`.
    pub name: Option<String>,
    /// The name that the project runs under, whatever else names it: its user has only certain namespaces.
    pub runs_as: Option<String>,
    pub profiles: Vec<String>,
    /// The services that the command names. Their profiles are active too.
    pub services: Vec<String>,
    /// Services that are active without their profiles.
    pub also_active: Vec<String>,
}

/// Reads a project.
///
/// # Errors
/// Everything that is wrong with its files.
pub fn load(options: &LoadOptions, files: &dyn ProjectFiles) -> Result<Project, Vec<Problem>> {
    let mut loader = ProjectLoader::new(options, files);
    let Some(start) = loader.start() else { return Err(loader.report.errors) };
    let mut paths = Vec::from_iter(start.documents.iter().map(|(path, _)| path.clone()));
    // A file may have several documents.
    paths.dedup();
    let tree = loader.model(start.documents, &start.dir, &start.variables);
    // What refers to a value that was wrong would be reported too, and mislead.
    if !loader.report.errors.is_empty() {
        return Err(loader.report.finish().err().into_iter().flatten().collect());
    }
    let mut project = Project::resolve(loader, tree, (start.name, start.dir, start.variables))?;
    project.files = paths;
    Ok(project)
}

fn absolute(current: &Path, path: &Path) -> PathBuf {
    if path == Path::new("-") { "/dev/stdin".into() } else { join(current, path) }
}

/// The files that take the place of `.env`.
pub(crate) fn env_files(options: &LoadOptions) -> Vec<PathBuf> {
    match options.shell.get("COMPOSE_ENV_FILES") {
        Some(list) if options.env_files.is_empty() => {
            list.split(',').map(|item| join(&options.current, item)).collect()
        }
        _ => options.env_files.iter().map(|path| absolute(&options.current, path)).collect(),
    }
}

/// A project's name, for which its files need not be valid, nor exist if it is given.
///
/// # Errors
/// When it is invalid, or nothing tells it.
pub fn name(options: &LoadOptions, files: &dyn ProjectFiles) -> Result<String, Vec<Problem>> {
    let mut loader = ProjectLoader::new(options, files);
    let given = options.runs_as.as_ref().or(options.name.as_ref()).or(options.shell.get("COMPOSE_PROJECT_NAME"));
    let name = match given.filter(|name| !name.is_empty()) {
        Some(name) => loader.checked_name(name),
        None => loader.start().map(|start| start.name),
    };
    name.ok_or(loader.report.errors)
}

/// The directory of a project whose files need not be valid. `None`: there are no files.
pub fn dir(options: &LoadOptions, files: &dyn ProjectFiles) -> Option<PathBuf> {
    ProjectLoader::new(options, files).start().map(|start| start.dir)
}

/// Whether a flag, a variable or a file names the project. Otherwise it has the name of its directory.
pub fn is_named(options: &LoadOptions, files: &dyn ProjectFiles) -> bool {
    ProjectLoader::new(options, files).start().is_none_or(|start| start.is_named)
}

struct LoadStart {
    name: String,
    /// Whether the name is not just the directory's.
    is_named: bool,
    dir: PathBuf,
    variables: Variables,
    documents: Vec<(PathBuf, YamlNode)>,
}

/// The services of a file, for `extends`.
struct FileServices {
    file: PathBuf,
    dir: PathBuf,
    all: BTreeMap<String, YamlNode>,
}

struct ProjectLoader<'a> {
    pub(crate) options: &'a LoadOptions,
    pub(crate) files: &'a dyn ProjectFiles,
    pub(crate) report: ProblemList,
    pub(crate) expander: VariableExpander,
    read_files: usize,
    bytes: usize,
    ranged: usize,
    including: Vec<PathBuf>,
    /// The files that `extends` has named in the present document.
    extended: BTreeMap<PathBuf, std::rc::Rc<FileServices>>,
}

impl<'a> ProjectLoader<'a> {
    fn new(options: &'a LoadOptions, files: &'a dyn ProjectFiles) -> Self {
        let (report, expander, including, extended) = Default::default();
        ProjectLoader { options, files, report, expander, read_files: 0, bytes: 0, ranged: 0, including, extended }
    }

    fn fail<T>(&mut self, position: &SourcePosition, path: &str, what: impl std::fmt::Display) -> Option<T> {
        self.report.error(Problem::new(position, path, what));
        None
    }

    /// A path as messages show it.
    pub(crate) fn display_path(&self, path: &Path) -> String {
        path.strip_prefix(&self.options.current).unwrap_or(path).display().to_string()
    }

    fn start(&mut self) -> Option<LoadStart> {
        let LoadOptions { current, shell, .. } = self.options;
        let absolute = |path: &PathBuf| absolute(current, path);
        let named: Vec<PathBuf> = self.options.files.iter().map(absolute).collect();
        let env_files = env_files(self.options);
        let dir_for = |paths: &[PathBuf]| {
            let first = paths.iter().find(|path| *path != Path::new("/dev/stdin")).map(|path| dir_of(path));
            self.options.dir.as_ref().map_or_else(|| first.unwrap_or(current).to_owned(), absolute)
        };
        let first_dir = dir_for(&named);
        let mut variables = self.variables(shell, &env_files, &first_dir);
        let paths = match variables.get("COMPOSE_FILE").filter(|list| !list.is_empty()) {
            _ if !named.is_empty() => named,
            Some(list) => {
                let usual = if cfg!(windows) { ";" } else { ":" };
                let separator = variables.get("COMPOSE_PATH_SEPARATOR").map_or(usual, String::as_str);
                list.split(separator).map(|path| join(current, path)).collect()
            }
            None => self.find(&first_dir)?,
        };
        let dir = dir_for(&paths);
        if dir != first_dir {
            variables = self.variables(&variables, &env_files, &dir);
        }
        let documents = self.documents(&paths, &SourcePosition::default());
        let given = self.given_name(&documents, &variables);
        let is_named = given.is_some();
        let name = match given {
            Some(name) => self.checked_name(&name)?,
            None => self.dir_name(&dir)?,
        };
        variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
        Some(LoadStart { name, is_named, dir, variables, documents })
    }

    fn find(&mut self, start: &Path) -> Option<Vec<PathBuf>> {
        let first = |dir: &Path, names: [&str; 4]| {
            names.into_iter().map(|name| dir.join(name)).find(|path| self.files.entry(path).is_some())
        };
        match start.ancestors().find_map(|dir| first(dir, FILE_NAMES)) {
            Some(main) => {
                Some([Some(main.clone()), first(dir_of(&main), OVERRIDE_NAMES)].into_iter().flatten().collect())
            }
            None => {
                let description =
                    format!("there is no compose.yaml in {} or above it; name a file with -f", start.display());
                self.fail(&SourcePosition::default(), "", description)
            }
        }
    }

    /// `outer`, and what it lacks from the named files, or else from the directory's `.env`.
    fn variables(&mut self, outer: &Variables, named: &[PathBuf], dir: &Path) -> Variables {
        let usual = [dir.join(".env")];
        let has_usual = self.files.entry(&usual[0]).is_some_and(|entry| entry != crate::FileEntry::Dir);
        let mut all = Variables::new();
        for path in if named.is_empty() && has_usual { &usual[..] } else { named } {
            match read_text(self.files, path) {
                Ok(text) => {
                    let (file, lookup) = (self.display_path(path), |name: &str| outer.get(name).cloned());
                    self.expander.read((&file, &text), &lookup, &mut all, &mut self.report);
                }
                Err(description) => self.report.error(Problem::plain(description)),
            }
        }
        all.extend(outer.clone());
        all
    }

    fn given_name(&mut self, documents: &[(PathBuf, YamlNode)], variables: &Variables) -> Option<String> {
        let LoadOptions { runs_as, name, .. } = self.options;
        let given = runs_as.as_ref().or(name.as_ref()).or(variables.get("COMPOSE_PROJECT_NAME"));
        if let Some(name) = given.filter(|name| !name.is_empty()) {
            return Some(name.clone());
        }
        let mut written = documents.iter().rev().find_map(|(_, document)| document.get("name")).cloned();
        written.iter_mut().for_each(|name| self.interpolate(name, "name", variables));
        written.as_ref().and_then(YamlNode::text).map(normalized).filter(|name| !name.is_empty())
    }

    fn dir_name(&mut self, dir: &Path) -> Option<String> {
        let name = dir.file_name().map(|name| normalized(&name.to_string_lossy())).filter(|name| !name.is_empty());
        name.or_else(|| {
            self.fail(&SourcePosition::default(), "", "the folder's name cannot be a project's; give one with -p")
        })
    }

    fn checked_name(&mut self, name: &str) -> Option<String> {
        let description = format!("\"{name}\" cannot be a project's name; use small letters, digits, - and _");
        if normalized(name) == name {
            Some(name.to_owned())
        } else {
            self.fail(&SourcePosition::default(), "", description)
        }
    }

    fn documents(&mut self, paths: &[PathBuf], named_at: &SourcePosition) -> Vec<(PathBuf, YamlNode)> {
        let mut documents = Vec::new();
        for path in paths {
            self.read_files += 1;
            let text = match self.read_files > MAX_FILES {
                true => Err(format!("the project reads more than {MAX_FILES} files; include fewer")),
                false => read_text(self.files, path),
            };
            let text = text.map_err(|description| Problem::new(named_at, "", description));
            match text.and_then(|text| yaml::parse(&self.display_path(path), &text)) {
                Ok(all) if all.iter().all(YamlNode::is_null) => {
                    self.report.error(Problem::new(
                        &SourcePosition::from_file(&self.display_path(path)),
                        "",
                        "is empty; add services",
                    ));
                }
                Ok(all) => documents.extend(all.into_iter().map(|document| (path.clone(), document))),
                Err(problem) => self.report.error(problem),
            }
        }
        documents.retain(|(_, document)| self.fits(document));
        documents
    }

    /// Counts a tree against the size of the whole project.
    fn fits(&mut self, node: &YamlNode) -> bool {
        if self.bytes <= MAX_EXPANDED_BYTES {
            self.bytes += node.measure().0;
            if self.bytes > MAX_EXPANDED_BYTES {
                let description =
                    format!("the project expands to more than {} MiB; split it", MAX_EXPANDED_BYTES >> 20);
                self.report.error(Problem::new(&node.position, "", description));
            }
        }
        self.bytes <= MAX_EXPANDED_BYTES
    }

    fn interpolate(&mut self, node: &mut YamlNode, path: &str, variables: &Variables) {
        match &mut node.data {
            _ if node.tag == yaml::MergeTag::Reset => {}
            YamlData::Scalar(Value::String(text)) if text.contains('$') => {
                let lookup = |name: &str| variables.get(name).cloned();
                node.literal_words = literal_words(text);
                match self.expander.expand(text, &lookup, (&node.position, path), &mut self.report) {
                    Some(expanded) => *text = expanded,
                    // Left out, so that it is not reported again as of the wrong form.
                    None => node.tag = yaml::MergeTag::Reset,
                }
                node.has_variable = self.expander.has_substituted;
            }
            YamlData::Scalar(_) => {}
            YamlData::List(items) => {
                (0..).zip(items).for_each(|(index, item)| self.interpolate(item, &below(path, index), variables));
            }
            YamlData::Map(map) => {
                map.iter_mut().for_each(|(key, node)| self.interpolate(node, &below(path, key), variables));
            }
        }
    }

    fn long_form(&mut self, mut document: YamlNode, dir: &Path, variables: &Variables) -> Option<YamlNode> {
        self.interpolate(&mut document, "", variables);
        let user_dir =
            ["HOME", "USERPROFILE"].into_iter().find_map(|name| self.options.shell.get(name)).map(String::as_str);
        Canonicalizer { dir, user_dir, report: &mut self.report, ranged: &mut self.ranged }.node(document, &FILE, "")
    }

    /// Merges the documents of a project, or of one entry of `include`.
    fn model(&mut self, documents: Vec<(PathBuf, YamlNode)>, dir: &Path, variables: &Variables) -> YamlNode {
        let mut model = YamlNode::from_json(json!({}), &SourcePosition::default());
        for (file, document) in documents {
            let Some(mut document) = self.long_form(document, dir, variables) else { continue };
            self.including.push(file.clone());
            for entry in document.take("include").iter().flat_map(YamlNode::items) {
                if let Some(mut included) = self.include(entry, variables) {
                    merge(&mut included, document, &FILE);
                    document = included;
                }
            }
            self.including.pop();
            self.extended.clear();
            let all = document.entries_mut("services").map(|(name, service)| (name.clone(), service.clone())).collect();
            let services = FileServices { file, dir: dir.to_owned(), all };
            for (name, service) in document.entries_mut("services") {
                if let Some(whole) = self.extend(&services, name, variables, &mut Vec::new()) {
                    *service = whole;
                }
            }
            merge(&mut model, document, &FILE);
            settle(&mut model, &FILE, SettledAttribute::File);
        }
        let is_included = !self.including.is_empty();
        model.entries_mut("services").for_each(|(_, service)| complete(service, dir, variables, is_included));
        model
    }

    fn include(&mut self, entry: &YamlNode, outer: &Variables) -> Option<YamlNode> {
        let paths = |key| -> Vec<PathBuf> {
            entry.get(key).into_iter().flat_map(YamlNode::items).filter_map(YamlNode::text).map(PathBuf::from).collect()
        };
        let files = paths("path");
        let Some(first) = files.first() else { return self.fail(&entry.position, "include", "needs a path") };
        if files.iter().any(|file| self.including.contains(file)) {
            return self.fail(
                &entry.position,
                "include",
                format!("{} includes itself; remove this", self.display_path(first)),
            );
        }
        if self.including.len() > MAX_CHAIN {
            return self.fail(&entry.position, "include", format!("nested more than {MAX_CHAIN} deep; flatten it"));
        }
        let dir = entry.get("project_directory").and_then(YamlNode::text).map_or(dir_of(first), Path::new);
        let variables = self.variables(outer, &paths("env_file"), dir);
        let documents = self.documents(&files, &entry.position);
        let mut model = self.model(documents, dir, &variables);
        model.map_mut()?.retain(|key, _| key != "name" && !key.starts_with("x-"));
        Some(model)
    }

    /// A service with all that it extends.
    fn extend(
        &mut self,
        services: &FileServices,
        name: &str,
        variables: &Variables,
        chain: &mut Vec<(PathBuf, String)>,
    ) -> Option<YamlNode> {
        let mut service = services.all.get(name)?.clone();
        let Some(extends) = service.take("extends").filter(|extends| !extends.is_null()) else { return Some(service) };
        let (place, path) = (&extends.position, format!("services.{name}.extends"));
        let link = (services.file.clone(), name.to_owned());
        if chain.contains(&link) || chain.len() >= MAX_CHAIN {
            return self.fail(place, &path, format!("leads in a circle, or through more than {MAX_CHAIN} services"));
        }
        chain.push(link);
        let other = match extends.get("file").and_then(YamlNode::text) {
            Some(file) => Some(self.services_of(&join(&services.dir, file), place, variables)?),
            None => None,
        };
        let other = other.as_deref().unwrap_or(services);
        let desired = extends.get("service").and_then(YamlNode::text).unwrap_or("");
        if !other.all.contains_key(desired) {
            return self.fail(
                place,
                &path,
                format!("{} has no service \"{desired}\"; name one", self.display_path(&other.file)),
            );
        }
        let mut base = self.extend(other, desired, variables, chain).filter(|base| self.fits(base))?;
        settle(
            &mut base,
            &SERVICE,
            if extends.get("file").is_some() { SettledAttribute::ForeignBase } else { SettledAttribute::Base },
        );
        base.position = service.position.clone();
        merge(&mut base, service, &SERVICE);
        Some(base)
    }

    fn services_of(
        &mut self,
        file: &Path,
        position: &SourcePosition,
        variables: &Variables,
    ) -> Option<std::rc::Rc<FileServices>> {
        if !self.extended.contains_key(file) {
            let (_, document) = self.documents(&[file.to_owned()], position).pop()?;
            let dir = dir_of(file).to_owned();
            let mut document = self.long_form(document, &dir, variables)?;
            let all = document.entries_mut("services").map(|(name, service)| (name.clone(), service.clone())).collect();
            self.extended.insert(file.to_owned(), FileServices { file: file.to_owned(), dir, all }.into());
        }
        self.extended.get(file).cloned()
    }
}

/// Fills in what depends on the directory and the variables of a service's own project, which may be an included one.
fn complete(service: &mut YamlNode, dir: &Path, variables: &Variables, is_included: bool) {
    let inherit = |(name, node): (&String, &mut YamlNode)| {
        if let Some(value) = variables.get(name).filter(|_| node.is_null() && (node.has_variable || !is_included)) {
            (node.data, node.has_variable) = (YamlData::Scalar(value.as_str().into()), true);
        }
    };
    service.entries_mut("environment").for_each(inherit);
    if let Some(build) = service.map_mut().and_then(|service| service.get_mut("build")) {
        build.entries_mut("args").filter(|_| !is_included).for_each(inherit);
        let context = YamlNode::from_json(dir.to_string_lossy().into(), &build.position);
        if let Some(build) = build.map_mut() {
            build.entry("context".to_owned()).or_insert(context);
        }
    }
}

/// How many words at the start of a text have neither a variable nor anything that could join them to a later word.
fn literal_words(text: &str) -> usize {
    let is_plain = |word: &&str| word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./=:,@+".contains(c));
    text.split(' ').filter(|word| !word.is_empty()).take_while(is_plain).count()
}

fn normalized(name: &str) -> String {
    let kept = name.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '-', "");
    kept.trim_start_matches(['_', '-']).to_owned()
}
