//! HorizontalPodAutoscalers as the leader reads them: what is scaled, how far, by which use of processor and memory, and how fast.

use serde::Deserialize as _;
use serde_json::Value;
use skein_crdt_state::ObjectState;
pub use skein_values::kind::AUTOSCALER_KIND;

use super::quantity::Quantity;

/// The section of a leader's report that says how all autoscalers do.
pub(crate) const AUTOSCALING: &str = "autoscaling";
/// How far from its goal a use may be before anything is scaled, in thousandths, as in Kubernetes.
const TOLERANCE_PERMILLE: u64 = 100;
/// The longest time that a rule may look back, in seconds, as in Kubernetes; a greater number, which only a merge can make, counts as this.
const MAX_SECONDS: u64 = 3600;

/// What an autoscaler wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Autoscaler {
    /// Kind and name of what is scaled, the kind without its group.
    pub target: (String, String),
    /// The fewest pods.
    pub least: u32,
    /// The most.
    pub most: u32,
    /// What their number follows from: the greatest that any of these asks for.
    pub metrics: Vec<Metric>,
    /// How fast pods come.
    pub up: Rules,
    /// How fast they go.
    pub down: Rules,
}

/// What the number of pods follows from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Metric {
    /// What they use.
    Use {
        /// Of what.
        resource: Resource,
        /// By which of their containers; `None`: by all.
        container: Option<String>,
        /// How much that should be.
        goal: Goal,
    },
    /// Something else, of this type, of which nothing is known here.
    Foreign(String),
}

/// What a pod uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// Processor time, in billionths of a core.
    Cpu,
    /// Memory, in bytes.
    Memory,
}

/// How much the pods should use, on average.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// So many hundredths of what they ask for.
    Percent(u64),
    /// So much, each.
    Average(u64),
}

/// How fast pods come, or go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rules {
    /// For how long the most careful number counts, in milliseconds.
    pub window_ms: u64,
    /// Which of the policies counts.
    pub takes: Takes,
    /// How many pods may come or go.
    pub policies: Vec<Policy>,
    /// How far from its goal a use may be before anything is scaled, in thousandths.
    pub tolerance_permille: u64,
}

/// Which of several policies counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takes {
    /// The one that allows the most.
    Most,
    /// The one that allows the least.
    Least,
    /// None: nothing is scaled in this direction.
    Nothing,
}

/// How many pods may come or go in a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// So many, or hundredths of those that there were.
    pub value: u32,
    /// Which of both.
    pub is_percent: bool,
    /// In which time, in milliseconds.
    pub period_ms: u64,
}

impl Resource {
    /// What Kubernetes calls it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Resource::Cpu => "cpu",
            Resource::Memory => "memory",
        }
    }

    /// An amount as a manifest writes it, in the unit of this resource; `None`: it is none.
    fn amount(self, value: &Value) -> Option<u64> {
        let quantity = Quantity::deserialize(value).ok()?;
        Some(match self {
            Resource::Cpu => quantity.millis().saturating_mul(1_000_000),
            Resource::Memory => quantity.units(),
        })
    }
}

impl Autoscaler {
    /// Reads one. What makes no sense, which only a merge can make, asks for nothing.
    #[must_use]
    pub fn of(state: &ObjectState) -> Self {
        Self::read(&state.to_json())
    }

    /// Reads one as it is shown.
    pub(crate) fn read(object: &Value) -> Self {
        let spec = &object["spec"];
        let count = |value: &Value| value.as_u64().and_then(|count| u32::try_from(count).ok());
        let text = |field: &str| spec["scaleTargetRef"][field].as_str().unwrap_or_default().to_owned();
        let least = count(&spec["minReplicas"]).unwrap_or(1).max(1);
        // As in Kubernetes: four more every 15 s or twice as many, and all may go.
        let policy = |value, is_percent| Policy { value, is_percent, period_ms: 15_000 };
        let (four, all) = (policy(4, false), policy(100, true));
        Autoscaler {
            target: (text("kind"), text("name")),
            least,
            most: count(&spec["maxReplicas"]).unwrap_or(least).max(least),
            metrics: list(&spec["metrics"]).map(Metric::of).collect(),
            up: Rules::of(&spec["behavior"]["scaleUp"], 0, vec![four, all]),
            down: Rules::of(&spec["behavior"]["scaleDown"], 300, vec![all]),
        }
    }
}

impl Metric {
    fn of(value: &Value) -> Self {
        let kind = value["type"].as_str().unwrap_or_default();
        let source = match kind {
            "Resource" => &value["resource"],
            "ContainerResource" => &value["containerResource"],
            _ => &Value::Null,
        };
        let resource = match source["name"].as_str() {
            Some("cpu") => Resource::Cpu,
            Some("memory") => Resource::Memory,
            _ => return Metric::Foreign(kind.to_owned()),
        };
        let target = &source["target"];
        let goal = match target["averageUtilization"].as_u64() {
            Some(percent) => Some(Goal::Percent(percent)),
            None => resource.amount(&target["averageValue"]).map(Goal::Average),
        };
        let Some(goal) = goal else { return Metric::Foreign(kind.to_owned()) };
        Metric::Use { resource, container: source["container"].as_str().map(str::to_owned), goal }
    }
}

impl Rules {
    fn of(value: &Value, window_s: u64, policies: Vec<Policy>) -> Self {
        let own: Vec<Policy> = list(&value["policies"]).filter_map(Policy::of).collect();
        let tolerance = Quantity::deserialize(&value["tolerance"]).ok().map(Quantity::millis);
        Rules {
            window_ms: value["stabilizationWindowSeconds"].as_u64().unwrap_or(window_s).min(MAX_SECONDS) * 1000,
            takes: match value["selectPolicy"].as_str() {
                Some("Disabled") => Takes::Nothing,
                Some("Min") => Takes::Least,
                _ => Takes::Most,
            },
            policies: if own.is_empty() { policies } else { own },
            tolerance_permille: tolerance.unwrap_or(TOLERANCE_PERMILLE),
        }
    }
}

impl Policy {
    fn of(value: &Value) -> Option<Self> {
        Some(Policy {
            value: u32::try_from(value["value"].as_u64()?).ok()?,
            is_percent: value["type"] == "Percent",
            period_ms: value["periodSeconds"].as_u64()?.min(MAX_SECONDS) * 1000,
        })
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
