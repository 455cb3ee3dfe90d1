//! Gets a pod its image, by the rules of `choice`: finds out which image the name stands for, gathers its blobs, and has the engine
//! pull it from this node's endpoint.
//!
//! An engine may reach a registry that skein cannot, through its own mirrors, certificates and proxies. So it is asked last.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use serde_json::Value;
use skein_model::runtime::reference::{Reference, image_group, image_owner};
use skein_model::runtime::{Login, PullPolicy};
use tokio::time::Instant;

use crate::choice::{self, Candidate};
use crate::fetch::{Origin, Wanted};
use crate::oci::{Digest, architecture_of, program_of};
use crate::peers::Request;
use crate::progress::Progress;
use crate::report::{Image, Pin, Report, View};
use crate::service::{Images, lock, now_ms};
use crate::store::random_name;
use crate::upstream::Upstream;
use crate::{Error, Notice, Result};

/// The most peers that are asked what their engines have right now. Of the others the reports count.
const MAX_ASKED: usize = 32;
/// The most engines that are asked to export one image.
const MAX_EXPORTERS: usize = 3;
/// How long an engine may take to list its images.
const LIST_LIMIT: Duration = Duration::from_secs(60);
/// The repository under which the engine pulls from the endpoint.
pub(crate) const SHARED: &str = "skein/shared";

/// A pod's need for an image.
#[derive(Debug, Clone)]
pub struct Wish {
    /// The reference, as the pod has it.
    pub image: String,
    /// When a registry is asked.
    pub policy: PullPolicy,
    /// The logins to try, in order. `None` is a try without one.
    pub logins: Vec<Option<Login>>,
    /// The key of the pod's slot, or of a bare pod; empty if there is no pod.
    pub slot: String,
}

/// An image that is there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ensured {
    /// The engine's id of it; `None` on a node without one.
    pub id: Option<String>,
    /// Whether it came into the engine only now.
    pub is_new: bool,
}

/// One attempt at a wish.
struct Job<'a> {
    images: &'a Arc<Images>,
    wish: &'a Wish,
    reference: Reference,
    /// The familiar name.
    name: String,
    origin: Origin,
    /// Whether the engine has pulled by itself.
    has_pulled: bool,
}

/// Shows a pull's progress until it is dropped.
struct Shown<'a>(&'a Images, Arc<Mutex<Progress>>);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        lock(&self.0.pulls).retain(|(.., progress)| !Arc::ptr_eq(progress, &self.1));
    }
}

/// Lets the engine read from the endpoint until it is dropped.
struct Token<'a>(&'a Images, String);

impl Drop for Token<'_> {
    fn drop(&mut self) {
        lock(&self.0.tokens).remove(&self.1);
    }
}

impl Images {
    /// Makes sure that the engine has the image for a pod. Takes as long as something arrives of it. `None`: the cluster shares no
    /// images yet, or the reference is invalid, and the caller goes on by itself.
    pub fn ensure<'a>(self: &'a Arc<Self>, wish: &'a Wish) -> BoxFuture<'a, Option<Result<Ensured>>> {
        Box::pin(async move {
            let reference = Reference::parse(&wish.image)?;
            let key = (image_group(&wish.slot), wish.image.clone());
            let listed = tokio::time::timeout(LIST_LIMIT, self.list_engine()).await;
            let origin = Origin::new(&Arc::new(self.view().await?));
            if let Err(error) = listed.unwrap_or_else(|_| Err(Error::Engine("the engine lists no images".into()))) {
                return Some(Err(error));
            }
            let name = reference.familiar().to_string();
            let mut job = Job { images: self, wish, reference, name, origin, has_pulled: false };
            let ensured = Box::pin(job.run()).await;
            if let Ok(Ensured { id: Some(id), .. }) = &ensured {
                lock(&self.chosen).insert(key, id.clone());
            }
            Some(ensured)
        })
    }

    /// The engine's id of the image that the pod of a slot starts from, if [`Images::ensure`] has found one.
    #[must_use]
    pub fn chosen(&self, slot: &str, image: &str) -> Option<String> {
        let key = (image_group(slot), image.to_owned());
        lock(&self.chosen).get(&key).cloned()
    }

    /// The manifest below a root for an architecture, with its configuration. Notes the architectures for the scheduler.
    async fn describe(
        self: &Arc<Self>,
        origin: &Origin,
        name: &str,
        root: &Digest,
        wanted: &str,
    ) -> Result<(Digest, Value)> {
        let origin = origin.of(root);
        let index = self.fetch_manifest(&origin, root).await?;
        let own = if index.config.is_some() { Some(root) } else { index.child_for(wanted).map(|child| &child.digest) };
        let (mut architectures, mut found) = (index.architectures(), None);
        if let Some(digest) = own {
            let manifest = self.fetch_manifest(&origin, digest).await?;
            let config = manifest.config.ok_or_else(|| Error::Invalid(format!("{name} is an index of indexes")))?;
            self.fetch(&origin, Wanted::blob(&config)).await?;
            let config: Value = serde_json::from_slice(&self.store.read(&config.digest).await?)
                .map_err(|_| Error::Invalid(format!("{name} is an artifact, and no image")))?;
            let architecture = architecture_of(&config);
            // An index knows better than a configuration that was built on another machine.
            let fits = index.config.is_none() || choice::runs_on(&architecture, wanted);
            architectures.extend(Some(architecture).filter(|it| !it.is_empty() && index.config.is_some()));
            found = fits.then(|| (digest.clone(), config));
        }
        lock(&self.resolved).insert(name.to_owned(), (Instant::now(), architectures.clone()));
        self.news.notify_one();
        found.ok_or_else(|| foreign(&architectures, wanted))
    }

    /// Brings an image into the store, and returns its manifest. A registry is the last resort.
    pub(crate) async fn gather(self: &Arc<Self>, origin: &Origin, pin: &Pin) -> Result<Digest> {
        let (view, program) = (&*origin.view, &pin.image.program);
        let mut failure = Error::Missing(format!("no machine that is up has the image {}", program.short()));
        let of_peers = Origin { upstream: None, ..origin.clone() };
        let mut stored = BTreeSet::new();
        for (root, held) in view.peers.values().flat_map(|peer| &peer.report.held).collect::<Vec<_>>() {
            if held.as_ref() == Some(program) {
                stored.insert((self.store.size(root).is_none(), root.clone()));
            }
        }
        for (_, root) in stored {
            match Box::pin(self.fetch_tree(&of_peers, &root)).await {
                Ok(()) => return Ok(root),
                Err(error) => failure = error,
            }
        }
        let mut exporters = view.those(program.hex(), |report| report.engine_has(program));
        exporters.sort_by_key(|node| (*node != view.me, !view.is_near(node)));
        for node in exporters.into_iter().take(MAX_EXPORTERS) {
            match Box::pin(self.gather_from(&of_peers, node, program)).await {
                Ok(root) => return Ok(root),
                Err(error) => failure = error,
            }
        }
        let Some(root) = &pin.image.root else { return Err(failure) };
        let (manifest, _) = Box::pin(self.describe(origin, &pin.name, root, &pin.architecture)).await?;
        Box::pin(self.fetch_tree(&origin.of(root), &manifest)).await.map(|()| manifest)
    }

    async fn gather_from(
        self: &Arc<Self>,
        origin: &Origin,
        node: skein_gossip::NodeId,
        program: &Digest,
    ) -> Result<Digest> {
        if node == origin.view.me {
            return self.export(program).await;
        }
        let asked = self.ask::<Digest>(node, &Request::Export(program.clone())).await;
        let name = origin.view.name_of(&node);
        let root =
            asked.map_err(|why| Error::Unavailable(format!("{name} has the image, but cannot send it: {why}")))?;
        self.fetch_tree(&Origin { holders: vec![node], ..origin.clone() }, &root).await.map(|()| root)
    }
}

fn foreign(architectures: &BTreeSet<String>, wanted: &str) -> Error {
    let known = architectures.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    Error::Invalid(format!("it is not built for {wanted} but for [{known}]; delete the pod to have it placed anew"))
}

impl Job<'_> {
    async fn run(&mut self) -> Result<Ensured> {
        let images = self.images;
        let (pin, is_pinned) = Box::pin(self.choose()).await?;
        if is_pinned {
            images.adopt(&self.origin.view, &pin);
        }
        let mut id = images.in_engine(&pin.image.program, &self.name);
        let is_new = id.is_none() || self.has_pulled;
        let permitted = Box::pin(self.permit(&pin.image, id.is_some())).await;
        if id.is_some() {
            return permitted.map(|()| Ensured { id, is_new });
        }
        lock(&images.pulls).push((self.wish.image.clone(), Instant::now(), self.origin.progress.clone()));
        let _shown = Shown(images, self.origin.progress.clone());
        let _turn = images.turns.acquire().await;
        let shared = match permitted {
            Ok(()) => Box::pin(self.install(&pin)).await,
            Err(error) => Err(error),
        };
        let has_begun = lock(&self.origin.progress).has_begun();
        match shared {
            Ok(installed) => id = installed,
            Err(error) if pin.image.is_own || self.wish.policy == PullPolicy::Never => return Err(error),
            // The next attempt goes on where this one ended. The engine would begin again.
            Err(error @ (Error::Unavailable(_) | Error::Missing(_))) if has_begun => return Err(error),
            Err(error) => {
                let (found, image) = self.pull_by_engine(pin.image.root.as_ref(), &error).await?;
                if image.program != pin.image.program {
                    let next = "`kubectl rollout restart` moves all pods to the new one";
                    return Err(Error::Missing(format!("its tag has moved, and {error}; {next}")));
                }
                id = Some(found);
            }
        }
        Ok(Ensured { id, is_new })
    }

    /// The image to run, and whether other pods are bound to it.
    async fn choose(&mut self) -> Result<(Pin, bool)> {
        let (images, view) = (self.images, self.origin.view.clone());
        let (owner, is_always) = (image_owner(&self.wish.slot), self.wish.policy == PullPolicy::Always);
        let renewed_ms = match is_always && owner.is_some() {
            true => images.config.cluster.replaced_ms(self.wish.slot.clone()).await,
            false => 0,
        };
        let is_current =
            |pin: &&Pin| Some(&pin.owner) == owner.as_ref() && pin.name == self.name && !pin.is_older_than(renewed_ms);
        let mut pins: Vec<Pin> = view.pins().filter(is_current).cloned().collect();
        // A pod that replaces a lost one runs the same program, if that is still to be had.
        pins.extend(view.pins_of_absent().filter(is_current).filter(|pin| view.has(&pin.image.program)).cloned());
        if let Some(pin) = choice::winner(pins.iter().filter(|pin| pin.architecture == view.architecture)) {
            return Ok((pin.clone(), true));
        }
        let of_others = choice::winner(pins.iter()).and_then(|pin| Some((pin.image.root.clone()?, pin.image.is_own)));
        // No report has an image by its digest, and a bare pod has no others to agree with.
        let is_local_enough = (owner.is_none() && !is_always) || self.reference.digest.is_some();
        let image = match (self.local().filter(|_| is_local_enough), of_others) {
            (Some(image), _) => image,
            (None, Some((root, is_own))) => {
                if !is_own {
                    // Without the registry, peers may still have the manifests.
                    let _ = Box::pin(self.connect()).await;
                }
                Box::pin(self.image_at(&root, is_own)).await?
            }
            (None, None) => Box::pin(self.resolve()).await?,
        };
        let (is_pinned, architecture) = (owner.is_some(), view.architecture.clone());
        // The pin of a bare pod is never kept.
        let owner = owner.unwrap_or_else(|| self.wish.slot.clone());
        let pin = Pin { owner, name: self.name.clone(), architecture, image, made_ms: now_ms(), renewed_ms };
        Ok((if is_pinned { images.agree(&view, pin).await } else { pin }, is_pinned))
    }

    /// What this node's engine has under the name.
    fn local(&self) -> Option<Image> {
        let found = lock(&self.images.listed).iter().find(|(image, _)| image.names.contains(&self.name)).cloned()?;
        Some(lock(&self.images.kept).image(&found, &self.name))
    }

    /// What the name stands for now.
    async fn resolve(&mut self) -> Result<Image> {
        self.ask_peers().await;
        let (view, name) = (self.origin.view.clone(), self.name.clone());
        let best = choice::candidates(&view, &name).first().copied();
        let is_pushed = matches!(best, Some((Candidate::Pushed(_), _))) || view.tags.contains_key(&name);
        let others = choice::built_for_others(&view, &name);
        if best.is_none() && !others.is_empty() && self.wish.policy != PullPolicy::Always {
            return Err(foreign(&others, &view.architecture));
        }
        if (self.wish.policy == PullPolicy::Always && !is_pushed)
            || (best.is_none() && self.wish.policy != PullPolicy::Never)
        {
            let error = match Box::pin(self.ask_registry()).await {
                Ok(image) => return Ok(image),
                // An engine would pull it for any architecture.
                Err(error @ Error::Invalid(_)) if self.is_foreign() => return Err(error),
                Err(error) => error,
            };
            // What a registry has withdrawn or refuses is not taken from a peer.
            let is_silent = matches!(error, Error::Unavailable(_));
            let has_another = best.is_some_and(|(candidate, _)| candidate.is_own() || is_silent);
            match self.pull_by_engine(None, &error).await {
                Ok((_, image)) => return Ok(image),
                Err(_) if has_another => {}
                Err(error) => return Err(error),
            }
        }
        let absent = format!("Container image \"{}\" is not present with pull policy of Never", self.wish.image);
        let (candidate, place) = best.ok_or(Error::Missing(absent))?;
        let image = match candidate {
            Candidate::Pushed(tag) => Box::pin(self.image_at(&tag.digest, true)).await?,
            Candidate::InEngine(image) => image.clone(),
        };
        if let Some(message) = choice::difference(&view, &name, &image, place) {
            self.images.config.cluster.tell(self.wish.image.clone(), Notice::Differs(message)).await;
        }
        Ok(image)
    }

    fn is_foreign(&self) -> bool {
        let resolved = lock(&self.images.resolved);
        resolved
            .get(&self.name)
            .is_some_and(|(_, known)| !known.is_empty() && !known.contains(&self.origin.view.architecture))
    }

    /// Reports lag by seconds, and a script deploys right after it builds.
    async fn ask_peers(&mut self) {
        let (images, mut view) = (self.images, View::clone(&self.origin.view));
        let mut nodes = view.ranked(&self.name);
        nodes.retain(|node| *node != view.me);
        nodes.sort_by_key(|node| {
            view.peers.get(node).is_none_or(|it| it.report.named.iter().all(|it| it.name != self.name))
        });
        nodes.truncate(MAX_ASKED);
        let (request, mut asked) = (Request::Report, Vec::new());
        for node in &nodes {
            asked.push(images.ask::<Report>(*node, &request));
        }
        let answers = join_all(asked).await;
        for (node, answer) in nodes.iter().zip(answers) {
            if let (Some(peer), Ok(report)) = (view.peers.get_mut(node), answer) {
                peer.report = report;
            }
        }
        self.origin.view = Arc::new(view);
    }

    async fn ask_registry(&mut self) -> Result<Image> {
        let root = self.connect().await?;
        self.image_at(&root, false).await
    }

    async fn image_at(&self, root: &Digest, is_own: bool) -> Result<Image> {
        let (_, config) = self.images.describe(&self.origin, &self.name, root, &self.origin.view.architecture).await?;
        Ok(Image {
            program: program_of(&config),
            architecture: architecture_of(&config),
            is_own,
            root: Some(root.clone()),
        })
    }

    /// Finds a login that the registry accepts, and returns what the reference leads to there.
    async fn connect(&mut self) -> Result<Digest> {
        let (wish, mut failure) = (self.wish, Error::Denied("there is no login to try".to_owned()));
        for login in &wish.logins {
            let upstream = Upstream::new(&self.origin.view.settings, &self.reference, login.clone());
            let resolved = Box::pin(upstream.resolve(self.reference.version())).await;
            match resolved {
                Ok(root) => {
                    self.note_grant(login.as_ref());
                    self.origin.upstream = (wish.policy != PullPolicy::Never).then(|| Arc::new(upstream));
                    return Ok(root);
                }
                Err(error @ Error::Unavailable(_)) => return Err(error),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn note_grant(&self, login: Option<&Login>) {
        let repository = choice::repository(&self.name);
        lock(&self.images.kept).grant(repository, choice::grant(&self.images.config.salt, repository, login));
        self.images.news.notify_one();
    }

    /// Checks that the pod may run an image from a registry.
    async fn permit(&mut self, image: &Image, is_here: bool) -> Result<()> {
        let repository = choice::repository(&self.name);
        let is_granted = choice::is_granted(&self.origin.view, &self.images.config.salt, repository, &self.wish.logins);
        if image.is_own || self.has_pulled || self.origin.upstream.is_some() || (is_here && is_granted) {
            return Ok(());
        }
        match self.connect().await {
            Ok(_) => Ok(()),
            Err(error @ Error::Denied(_)) if !is_here => Err(error),
            Err(_) if is_granted => Ok(()),
            Err(error) if is_here && self.wish.policy != PullPolicy::Never => {
                self.pull_by_engine(image.root.as_ref(), &error).await.map(drop)
            }
            Err(error) => Err(Error::Denied(format!("{error}, and the pod has no pull secret that got it before"))),
        }
    }

    /// Gathers an image and has the engine pull it from the endpoint. Returns its id there.
    async fn install(&self, pin: &Pin) -> Result<Option<String>> {
        let images = self.images;
        let _in_use = images.in_use.read().await;
        let manifest = Box::pin(images.gather(&self.origin, pin)).await?;
        let Some(engine) = &images.config.engine else { return Ok(None) };
        let server =
            images.address.get().ok_or_else(|| Error::Engine("this node's registry has no port".to_owned()))?;
        let token = Token(images, random_name()?);
        lock(&images.tokens).insert(token.1.clone());
        let (username, password) = ("skein".to_owned(), token.1.clone());
        let login = Login { server: server.to_string(), username, password, identity_token: String::new() };
        let from = format!("{server}/{SHARED}@{manifest}");
        let failed = |why| Error::Engine(format!("the engine cannot take it from {server}: {why}"));
        let id = engine.pull(&from, Some(&login)).await.map_err(failed)?;
        // What somebody has built here keeps its name. Pods start from the id.
        let is_built_here =
            self.local().is_some_and(|it| it.is_own && !lock(&images.kept).fetched.contains_key(&it.program));
        lock(&images.kept).fetched.insert(pin.image.program.clone(), pin.image.is_own);
        if self.reference.digest.is_none() && !is_built_here {
            engine.rename(&from, &self.reference.to_string()).await.map_err(Error::Engine)?;
        }
        images.list_engine().await?;
        images.news.notify_one();
        Ok(Some(id))
    }

    /// Has the engine pull from the registry, after skein's own attempt has failed for `cause`.
    async fn pull_by_engine(&mut self, root: Option<&Digest>, cause: &Error) -> Result<(String, Image)> {
        let (images, wish) = (self.images, self.wish);
        let Some(engine) = &images.config.engine else { return Err(cause.clone()) };
        let name = root.map_or_else(|| self.reference.to_string(), |root| format!("{}@{root}", self.reference.name));
        let mut failure = String::new();
        for login in &wish.logins {
            let id = match engine.pull(&name, login.as_ref()).await {
                Ok(id) => id,
                Err(why) => {
                    failure = why;
                    continue;
                }
            };
            self.note_grant(login.as_ref());
            self.has_pulled = true;
            images.list_engine().await?;
            let found = lock(&images.listed).iter().find(|(image, _)| image.id == id).cloned();
            let (found, program) =
                found.ok_or_else(|| Error::Engine("it was removed right after its pull".to_owned()))?;
            lock(&images.kept).fetched.insert(program.clone(), false);
            return Ok((
                id,
                Image { program, architecture: architecture_of(&found.config), is_own: false, root: None },
            ));
        }
        Err(Error::Engine(format!("{failure} (without the engine: {cause})")))
    }
}
