//! The pod network of one node, made so in the kernel: routes and links, the tunnel to other nodes, the way to Services, names.
//!
//! Nothing is decided here. Whoever decides hands over a [`plan::Plan`] as plain data; the modules make the kernel and the files
//! so, and change only what differs.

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
        any_thread(&firewall.look_again());
        any_thread(&crate::requirements::missing());
    }
}
