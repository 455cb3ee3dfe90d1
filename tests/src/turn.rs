//! A lock that lets only one file's tests run at a time, so that files do not disturb each other's labs or
//! measurements. Tests within a file run concurrently, as if each file were its own binary.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::steps::say;

/// The file whose tests are running.
struct Running {
    file: &'static str,
    tests: usize,
    since: Instant,
}

static RUNNING: Mutex<Option<Running>> = Mutex::new(None);
static ENDED: Condvar = Condvar::new();

/// The right to use the machine; given back when it is dropped.
#[must_use = "the turn ends when this is dropped"]
pub struct Turn(());

/// Waits until no test of another file runs. A test asks first of all, with its `module_path!()`, and keeps what it gets to its end.
pub fn of(file: &'static str) -> Turn {
    let others_run = |running: &mut Option<Running>| running.as_ref().is_some_and(|now| now.file != file);
    let mut running = ENDED.wait_while(lock(), others_run).unwrap_or_else(PoisonError::into_inner);
    running.get_or_insert_with(|| Running { file, tests: 0, since: Instant::now() }).tests += 1;
    Turn(())
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut running = lock();
        if let Some(now) = &mut *running {
            now.tests -= 1;
            if now.tests == 0 {
                say(&format!("== {} took {:.1} s", now.file, now.since.elapsed().as_secs_f64()));
                *running = None;
                ENDED.notify_all();
            }
        }
    }
}

fn lock() -> MutexGuard<'static, Option<Running>> {
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    #[test]
    fn the_tests_of_a_file_run_together_and_those_of_another_one_wait() {
        let [one, beside] = [super::of("one"), super::of("one")];
        let has_begun = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let _turn = super::of("another");
                has_begun.store(true, Ordering::SeqCst);
            });
            drop(one);
            std::thread::sleep(Duration::from_millis(50));
            assert!(!has_begun.load(Ordering::SeqCst), "a test of the first file still runs");
            drop(beside);
        });
        assert!(has_begun.load(Ordering::SeqCst));
    }
}
