//! The numbers by which nodes say which formats and messages they understand, and the features that each number brings.
//!
//! Release `n` is version `0.n`. Code asks for a [`Feature`] and never compares with a number, so that each test says what it guards.

/// The release that this build supports. It increases with each new format.
pub const SUPPORTED_RELEASE: u32 = 5;
/// The release that brought sidecars, readiness gates, persistent volumes and ephemeral storage.
pub const SECOND_RELEASE: u32 = 2;
/// The release that brought retained volumes, protected claims and namespaces that wait for their content.
pub const THIRD_RELEASE: u32 = 3;
/// The release of version 0.4.
pub const FOURTH_RELEASE: u32 = 4;

macro_rules! features {
    ($($name:ident = $release:literal, $what:literal;)*) => {
        /// Something that nodes of earlier releases lack.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Feature {
            $(#[doc = $what] $name,)*
        }

        impl Feature {
            /// All features, the oldest first.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The release that brought it.
            #[must_use]
            pub const fn since(self) -> u32 {
                match self {
                    $(Self::$name => $release,)*
                }
            }
        }
    };
}

features! {
    PodNetwork = 2, "Pods have addresses that all nodes reach.";

    Admission = 3, "Webhooks, admission policies and aggregated APIs are acted on.";
    ClaimProtection = 3, "A claim or volume that is in use outlasts its deletion.";
    ClusterOwners = 3, "The leader collects the dependents of objects outside namespaces.";
    CustomKinds = 3, "Custom resources are decided, and can own objects.";
    Devices = 3, "Nodes offer devices and other extended resources.";
    EngineOptions = 3, "Pods have a start order, engine options, sysctls and a stop signal.";
    ExecOptions = 3, "A session can have a user, a directory and variables, and be detached or held.";
    IngressAnnotations = 3, "The annotations of an Ingress are acted on.";
    PrivateAuthority = 3, "The cluster signs certificates for private names.";
    PublicGuard = 3, "A node with a public address serves only what is meant for the internet.";
    RenewalAdvice = 3, "A certificate is renewed when its authority advises it.";
    ReplicationControllers = 3, "Replication controllers run pods.";
    RetainedVolumes = 3, "A volume's data can outlast its claim.";
    SharedImages = 3, "Nodes fetch images from each other.";
    Trash = 3, "Deleted objects and the data of deleted claims are kept.";

    AdmittedTemplates = 4, "What admission changes in a template reaches its pods.";
    BackupTimes = 4, "A claim notes its last backup.";
    BuiltinCommands = 4, "The engine copies files, lists processes and sends signals for a session.";
    Checksums = 4, "The copies of a replicated volume have checksums.";
    CsiVolumes = 4, "Pods mount `csi` volumes.";
    DataSwap = 4, "An undo swaps a claim's data with that in the trash.";
    EarlierImages = 4, "A restored workload runs the image that it ran.";
    NamespaceImages = 4, "A namespace has images of its own.";
    PhoneSignOut = 4, "One phone can be signed out without its user.";
    PodMetadata = 4, "A pod's labels, annotations and finalizers are its own, not its slot's.";
    ReturnedFolders = 4, "A folder that came back from the trash wins over a concurrent new one.";
    Snapshots = 4, "A claim gets a snapshot before an update.";
    StrictAccounts = 4, "An account's requests can need a majority.";
    Tenancy = 4, "Credentials are listed, and users are kept apart.";
}

/// The features of one release: that of a node, or the one that a cluster has agreed on. The default has none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Features(u32);

impl Features {
    /// Those of this build.
    pub const SUPPORTED: Self = Self(SUPPORTED_RELEASE);

    /// Those of the release with this number.
    #[must_use]
    pub const fn of(release: u32) -> Self {
        Self(release)
    }

    /// Whether that release or an earlier one brought the feature.
    #[must_use]
    pub const fn has(self, feature: Feature) -> bool {
        self.0 >= feature.since()
    }
}
