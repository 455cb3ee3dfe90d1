//! Which requests a webhook, a policy or a binding is about: rules, selectors and `matchConditions`.

use serde_json::Value;
use skein_cel::{Budget, CompileError, Program};
use skein_values::json::{elements, text};
use skein_values::selector::LabelSelector;

use crate::{Attributes, GROUP, Request, Version};

/// The variables of a webhook's conditions.
pub(crate) const WEBHOOK_VARIABLES: [&str; 3] = ["object", "oldObject", "request"];

/// The values of variables, by name.
pub(crate) type Variables<'a> = Vec<(&'a str, skein_cel::Value<'a>)>;

/// Rules and selectors.
#[derive(Debug)]
pub(crate) struct Matcher {
    rules: Vec<Value>,
    excluded: Vec<Value>,
    is_exact: bool,
    /// `None` if it cannot be read. It then selects everything, so that a mistake lifts no policy.
    namespaces: Option<LabelSelector>,
    objects: Option<LabelSelector>,
}

impl Matcher {
    /// Reads a webhook or a `MatchResources`, with these rules.
    pub(crate) fn of(source: &Value, rules: &Value) -> Self {
        Matcher {
            rules: elements(rules).cloned().collect(),
            excluded: elements(&source["excludeResourceRules"]).cloned().collect(),
            is_exact: source["matchPolicy"] == "Exact",
            namespaces: LabelSelector::of(&source["namespaceSelector"]).ok(),
            objects: LabelSelector::of(&source["objectSelector"]).ok(),
        }
    }

    /// The version in which the rules match a request, if they do.
    pub(crate) fn version<'a>(&self, asked: &'a Attributes) -> Option<&'a Version> {
        let others = if self.is_exact { &[][..] } else { &asked.equivalents[..] };
        let first = |rules: &[Value]| {
            let mut versions = std::iter::once(&asked.version).chain(others);
            versions.find(|version| rules.iter().any(|rule| covers(rule, asked, version)))
        };
        if asked.version.group == GROUP || first(&self.excluded).is_some() { None } else { first(&self.rules) }
    }

    /// Whether it matches some such requests in this namespace, whatever their objects.
    pub(crate) fn may_concern(&self, attributes: &Attributes, namespace: &Value) -> bool {
        let selects =
            |selector: &LabelSelector| selector.is_empty() || selector.matches(&namespace["metadata"]["labels"]);
        self.version(attributes).is_some() && self.namespaces.as_ref().is_none_or(selects)
    }

    /// Whether the selectors match. The object's does if it matches the new object or the old one.
    pub(crate) fn selects(&self, request: &Request<'_>) -> bool {
        let selects = |selector: &Option<LabelSelector>, object: &Value| {
            selector.as_ref().is_none_or(|selector| {
                selector.is_empty()
                    || (object["metadata"].is_object() && selector.matches(&object["metadata"]["labels"]))
            })
        };
        let is_in_namespace = if request.attributes.is_of_namespace() {
            selects(&self.namespaces, if request.object.is_null() { request.old } else { request.object })
        } else {
            request.namespace.is_null() || selects(&self.namespaces, request.namespace)
        };
        is_in_namespace && (selects(&self.objects, request.object) || selects(&self.objects, request.old))
    }
}

fn covers(rule: &Value, asked: &Attributes, version: &Version) -> bool {
    let names = |field: &str, name: &str| elements(&rule[field]).any(|one| one == "*" || text(one) == name);
    let is_in_scope = match text(&rule["scope"]) {
        "Cluster" => asked.namespace.is_empty(),
        "Namespaced" => !asked.namespace.is_empty(),
        _ => true,
    };
    let is_resource = |one: &Value| {
        let (resource, part) = text(one).split_once('/').unwrap_or((text(one), ""));
        (resource == "*" || resource == asked.resource) && (part == "*" || part == asked.subresource)
    };
    let only = &rule["resourceNames"];
    is_in_scope
        && names("operations", asked.operation.name())
        && names("apiGroups", &version.group)
        && names("apiVersions", &version.version)
        && elements(&rule["resources"]).any(is_resource)
        && (only[0].is_null() || elements(only).any(|name| text(name) == asked.name))
}

/// An expression, and its program if it compiles. One that does not fails when it is evaluated.
#[derive(Debug)]
pub(crate) struct Expression {
    pub(crate) source: String,
    program: Result<Program, CompileError>,
}

impl Expression {
    pub(crate) fn of(source: &Value, variables: &[&str]) -> Self {
        Expression { source: text(source).trim().to_owned(), program: Program::compile(text(source), variables) }
    }

    pub(crate) fn program(&self) -> Result<&Program, Failure> {
        self.program.as_ref().map_err(|error| Failure(format!("compilation error: {error}")))
    }

    pub(crate) fn test<'a>(&'a self, variables: &Variables<'a>, budget: &mut Budget) -> Result<bool, Failure> {
        let result = self.program()?.test(variables, budget);
        result.map_err(|error| Failure(format!("expression '{}' resulted in error: {error}", self.source)))
    }
}

/// An expression gave no result. The message is for the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Failure(pub(crate) String);

/// The `matchConditions` of a webhook or of a policy's spec.
pub(crate) fn conditions_of(source: &Value, variables: &[&str]) -> Vec<Expression> {
    elements(&source["matchConditions"]).map(|one| Expression::of(&one["expression"], variables)).collect()
}

/// Whether all conditions hold. One that is false outweighs one that fails.
pub(crate) fn all_hold<'a>(
    conditions: &'a [Expression],
    variables: &Variables<'a>,
    budget: &mut Budget,
) -> Result<bool, Failure> {
    let mut result = Ok(true);
    for condition in conditions {
        match condition.test(variables, budget) {
            Ok(false) => return Ok(false),
            other => result = result.and(other),
        }
    }
    result
}

/// The values of [`WEBHOOK_VARIABLES`].
pub(crate) fn variables_of<'a>(request: &Request<'a>, described: &'a Value) -> Variables<'a> {
    WEBHOOK_VARIABLES.into_iter().zip([request.object, request.old, described].map(skein_cel::Value::json)).collect()
}
