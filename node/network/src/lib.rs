//! Programs one node's pod network in the kernel: routes, links, the tunnel, Service load balancing and DNS.
//!
//! This crate makes no decisions. The caller passes a [`plan::Plan`] as plain data, and the modules reconcile the
//! kernel and files with it.

mod command;
pub mod firewall;
mod flows;
pub mod links;
pub mod monitor;
pub mod names;
mod netlink;
pub mod plan;
pub mod process;
pub mod requirements;
pub mod rules;
mod seat;
pub mod tunnel;

pub use self::command::CommandError;

#[cfg(test)]
mod tests {
    use crate::firewall::Firewall;
    use crate::plan::Plan;

    /// Never called: that it compiles is the test.
    #[expect(dead_code)]
    fn a_daemon_with_several_threads_can_wait_for_all_of_it(plan: &Plan, firewall: &mut Firewall) {
        fn any_thread<T: Send>(_: &T) {}
        any_thread(&crate::links::apply(plan));
        any_thread(&crate::links::remove());
        any_thread(&firewall.apply(plan));
        any_thread(&firewall.restore_rules());
        any_thread(&crate::requirements::missing());
    }
}
