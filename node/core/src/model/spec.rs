//! What a workload wants, as whatever looks at workloads of any kind reads it.

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use skein_crdt_state::ObjectKey;
use skein_gossip::NodeId;

use super::owner::OwnerReference;
use super::partition::PartitionPolicy;

/// What workloads of one kind want.
pub trait WorkloadSpec: Comparable + fmt::Debug + Send + Sync {
    /// How many pods it wants at a time.
    fn pods(&self) -> u32;

    /// Whether one of its pods is to serve at any time: then the last that does runs on until another one does.
    fn must_serve(&self) -> bool {
        false
    }

    /// Whether its pods are interchangeable and one more may run for a while, so that one can be moved without a gap.
    fn may_surge(&self) -> bool {
        false
    }

    /// What it wants when nodes are lost.
    fn partition(&self) -> PartitionPolicy;

    /// The policy by which the pods of lost nodes are replaced.
    fn refill_policy(&self) -> PartitionPolicy {
        self.partition()
    }

    /// The nodes that have its data; `None`: its pods can run anywhere.
    fn data_nodes(&self) -> Option<&BTreeSet<NodeId>> {
        None
    }

    /// The volume claims that the pod in one of its places has to itself, beside those that its template names.
    fn own_claims(&self, _workload: &ObjectKey, _place: &str) -> Vec<String> {
        Vec::new()
    }

    /// Whether it goes once its pods are gone.
    fn is_terminating(&self) -> bool;

    /// Who made it and looks after it, as CronJobs do after their Jobs; `None`: nobody but people.
    fn maker(&self) -> Option<&OwnerReference> {
        None
    }

    /// What the set of its template is called by, after its own name; `None`: its slots are its own, whatever its template.
    fn template_hash(&self) -> Option<&str> {
        None
    }
}

/// What can be compared with anything: every type that can be compared with itself.
pub trait Comparable: Any {
    /// Whether both are of one type and equal.
    fn equals(&self, other: &dyn Any) -> bool;
}

impl<T: Any + PartialEq> Comparable for T {
    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref::<T>().is_some_and(|other| other == self)
    }
}

/// What a workload wants, whatever its kind. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Spec(Arc<dyn WorkloadSpec>);

impl Spec {
    /// What a workload of some kind wants.
    #[must_use]
    pub fn new(spec: impl WorkloadSpec) -> Self {
        Spec(Arc::new(spec))
    }

    /// The whole of it, for whoever knows its kind; `None`: it is of another.
    #[must_use]
    pub fn of_kind<T: WorkloadSpec>(&self) -> Option<&T> {
        let spec: &dyn WorkloadSpec = self.0.as_ref();
        let any: &dyn Any = spec;
        any.downcast_ref::<T>()
    }
}

impl Deref for Spec {
    type Target = dyn WorkloadSpec;

    fn deref(&self) -> &Self::Target {
        self.0.as_ref()
    }
}

impl PartialEq for Spec {
    fn eq(&self, other: &Self) -> bool {
        let (own, other): (&dyn WorkloadSpec, &dyn WorkloadSpec) = (self.0.as_ref(), other.0.as_ref());
        let any: &dyn Any = other;
        own.equals(any)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    struct One(u32);

    #[derive(Debug, PartialEq)]
    struct Other(u32);

    impl WorkloadSpec for One {
        fn pods(&self) -> u32 {
            self.0
        }

        fn partition(&self) -> PartitionPolicy {
            PartitionPolicy::Alive
        }

        fn is_terminating(&self) -> bool {
            false
        }
    }

    impl WorkloadSpec for Other {
        fn pods(&self) -> u32 {
            self.0
        }

        fn partition(&self) -> PartitionPolicy {
            PartitionPolicy::Alive
        }

        fn is_terminating(&self) -> bool {
            false
        }
    }

    #[test]
    fn two_are_alike_if_they_are_of_one_kind_and_want_the_same() {
        assert_eq!(Spec::new(One(1)), Spec::new(One(1)));
        assert_ne!(Spec::new(One(1)), Spec::new(One(2)));
        assert_ne!(Spec::new(One(1)), Spec::new(Other(1)));
        assert_eq!(Spec::new(One(3)).of_kind::<One>(), Some(&One(3)));
        assert_eq!(Spec::new(One(3)).of_kind::<Other>(), None);
        assert_eq!(Spec::new(Other(3)).pods(), 3);
    }
}
