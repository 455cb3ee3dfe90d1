//! The gate: a static program that takes the place of Docker's init, and holds a container's program back until the daemon lets it run.
//!
//! 1. The gate connects to the daemon at [`SOCKET`], and waits for one byte. Only the daemon knows when the pod's link and its policies
//!    are both in place.
//! 2. If nobody listens or the connection ends, it exits with 128. So the program does not run if the daemon dies, nor if somebody else
//!    starts the container again.
//! 3. After the byte it executes the program, which closes the connection. The program is then the container's first process, and has
//!    inherited nothing from the gate.
//! 4. If that fails, or the engine might have done it differently, the gate answers with an error's number in one byte and exits. It prints
//!    nothing: the daemon has the engine start the container without a gate, so that errors are the engine's own.

/// The program as a file. Empty if there is none for this processor.
pub const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/gate"));
/// Where Docker has its init in a container.
pub const PATH: &str = "/sbin/docker-init";
/// Where the gate finds the daemon.
pub const SOCKET: &str = "/dev/skein-gate";
