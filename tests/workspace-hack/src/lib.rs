//! Cargo chooses the features of dependencies by the packages that a command selects, and compiles each choice anew. This crate depends
//! on everything, so a command that selects it too gets the features of the whole workspace, and builds only the targets that it names.
//!
//! Nothing may depend on it: it must not reach a release. `.ci/features` checks that it is complete.
