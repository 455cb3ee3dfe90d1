//! A request, as webhooks and policies are told of it.

use serde_json::{Value, json};
use skein_kube::authorize::User;
use skein_kube::status::Status;

/// What a request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// It makes an object, or posts to a subresource.
    Create,
    /// It replaces, patches or applies.
    Update,
    /// It deletes.
    Delete,
    /// It opens a connection to a pod or a Service.
    Connect,
}

impl Operation {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Operation::Create => "CREATE",
            Operation::Update => "UPDATE",
            Operation::Delete => "DELETE",
            Operation::Connect => "CONNECT",
        }
    }
}

/// A version of an API group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// The group; empty for the core group.
    pub group: String,
    /// `v1`.
    pub version: String,
}

impl Version {
    /// That version of that group.
    #[must_use]
    pub fn new(group: &str, version: &str) -> Self {
        Version { group: group.to_owned(), version: version.to_owned() }
    }

    /// `apps/v1`, or `v1`.
    #[must_use]
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.clone() } else { format!("{}/{}", self.group, self.version) }
    }
}

/// All of a request but its objects.
#[derive(Debug, Clone)]
pub struct Attributes {
    /// What it does.
    pub operation: Operation,
    /// The version in its path.
    pub version: Version,
    /// The other versions in which the same objects are served.
    pub equivalents: Vec<Version>,
    /// `deployments`.
    pub resource: String,
    /// `status`; empty for the object itself.
    pub subresource: String,
    /// The kind of its objects: `Deployment`, or `Scale`.
    pub kind: String,
    /// The version of that kind, if it is not the resource's own kind. Such objects are never converted.
    pub kind_version: Option<Version>,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    /// Empty while a name is still to be generated.
    pub name: String,
    /// Who asks.
    pub user: User,
    /// Whether nothing will be stored.
    pub dry_run: bool,
    /// The fields of its `CreateOptions`, `UpdateOptions` or `DeleteOptions`, but for `dryRun`. May be null.
    pub options: Value,
}

/// A request with its objects.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// All else.
    pub attributes: &'a Attributes,
    /// The version that the objects are in.
    pub version: &'a Version,
    /// The new object; null for a deletion.
    pub object: &'a Value,
    /// The object as it is; null for a creation or a connection.
    pub old: &'a Value,
    /// The Namespace that it is in; null if there is none.
    pub namespace: &'a Value,
}

impl Attributes {
    pub(crate) fn is_of_namespace(&self) -> bool {
        self.version.group.is_empty() && self.resource == "namespaces"
    }

    /// A refusal in the words that Kubernetes has for its own admission.
    pub(crate) fn refusal(&self, code: u16, reason: &'static str, why: &str) -> Status {
        let Attributes { resource, name, version: Version { group, .. }, .. } = self;
        let dot = if group.is_empty() { "" } else { "." };
        Status::new(code, reason, format!("{resource}{dot}{group} \"{name}\" is forbidden: {why}"))
    }

    fn typed_options(&self) -> Value {
        let kind = match self.operation {
            Operation::Create => "CreateOptions",
            Operation::Update => "UpdateOptions",
            Operation::Delete => "DeleteOptions",
            Operation::Connect => return Value::Null,
        };
        let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
        for (field, value) in self.options.as_object().into_iter().flatten() {
            options[field] = value.clone();
        }
        if self.dry_run {
            options["dryRun"] = json!(["All"]);
        }
        options
    }
}

impl Request<'_> {
    /// Kubernetes' `AdmissionRequest`, without its uid and its objects.
    pub(crate) fn described(&self) -> Value {
        let asked = self.attributes;
        let kind = |of: &Version| {
            let of = asked.kind_version.as_ref().unwrap_or(of);
            json!({"group": of.group, "version": of.version, "kind": asked.kind})
        };
        let resource = |of: &Version| json!({"group": of.group, "version": of.version, "resource": asked.resource});
        let mut described = json!({
            "kind": kind(self.version),
            "resource": resource(self.version),
            "requestKind": kind(&asked.version),
            "requestResource": resource(&asked.version),
            "operation": asked.operation.name(),
            "userInfo": {"username": asked.user.name, "groups": asked.user.groups},
            "dryRun": asked.dry_run,
            "options": asked.typed_options(),
        });
        let namespace = if asked.is_of_namespace() { &asked.name } else { &asked.namespace };
        let part = &asked.subresource;
        let texts =
            [("name", &asked.name), ("namespace", namespace), ("subResource", part), ("requestSubResource", part)];
        for (field, value) in texts.into_iter().filter(|(_, value)| !value.is_empty()) {
            described[field] = value.as_str().into();
        }
        if !asked.user.uid.is_empty() {
            described["userInfo"]["uid"] = asked.user.uid.as_str().into();
        }
        described
    }
}
