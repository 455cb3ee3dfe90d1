//! Builds the gate for the target, with the C compiler that ring and mimalloc need anyway.

use std::env::var;
use std::error::Error;
use std::path::PathBuf;

const SOURCE: &str = "src/gate.c";
/// No library and no loader: the gate runs in any image. These come after `CFLAGS`, and so override them.
const FLAGS: [&str; 8] =
    ["-Os", "-static", "-nostdlib", "-ffreestanding", "-fno-stack-protector", "-fno-pie", "-g0", "-Wl,-s"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={SOURCE}");
    let program = PathBuf::from(var("OUT_DIR")?).join("gate");
    let is_known = matches!(&*var("CARGO_CFG_TARGET_ARCH")?, "x86_64" | "aarch64");
    if !is_known || var("CARGO_CFG_TARGET_OS")? != "linux" {
        return Ok(std::fs::write(program, [])?);
    }
    let mut compiler = cc::Build::new().pic(false).try_get_compiler()?.to_command();
    let status = compiler.args(FLAGS).arg(SOURCE).arg("-o").arg(program).status()?;
    if status.success() { Ok(()) } else { Err(format!("the C compiler cannot build {SOURCE}: {status}").into()) }
}
