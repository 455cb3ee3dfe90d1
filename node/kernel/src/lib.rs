//! The kernel calls that have no safe wrapper.
