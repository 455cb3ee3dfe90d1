//! A restore brings the schedule back, and a drill costs the original no backup.

use super::*;

const HOUR_MS: u64 = 3_600_000;

/// An hourly schedule that has made the two backups that it keeps, and the schedule of a cluster that was restored then.
async fn restored() -> (Shelf, Schedule, Schedule) {
    let shelf = Shelf::new().await;
    let options = Options { keep: Some(2), ..Options::default() };
    let (location, key) = (shelf.location.clone(), shelf.secret.writer());
    let original = Schedule { location, key, options, every_s: 3600, node: None };
    assert_eq!(follow(&shelf, &original, 0..2).await.len(), 2);
    let restore = Restore::open(shelf.repository.clone(), shelf.secret.clone(), None).await.unwrap();
    let restore = restore.resuming_at(Some(shelf.location.clone()));
    let heir = restore.schedule("new".into(), "h1".into()).await.unwrap().unwrap();
    (shelf, original, heir)
}

/// Looks at the schedule at each of these hours. Returns the backups that were due.
async fn follow(shelf: &Shelf, schedule: &Schedule, hours: std::ops::Range<u64>) -> Vec<String> {
    let mut made = Vec::new();
    for now_ms in hours.map(|hour| NOW_MS + hour * HOUR_MS) {
        if schedule.due_ms(&shelf.repository, now_ms).await.unwrap() <= now_ms {
            made.push(schedule.back_up(&shelf.repository, &Fake::empty(), now_ms, None, &drop).await.unwrap().name);
        }
    }
    made
}

#[tokio::test]
async fn an_heir_deletes_only_its_own_backups() {
    let (shelf, _, heir) = restored().await;
    assert_eq!((heir.every_s, heir.options.keep, heir.node.as_deref()), (3600, Some(2), Some("h1")));
    let originals = shelf.repository.names().await.unwrap();
    let own = follow(&shelf, &heir, 3..9).await;
    assert_eq!(shelf.repository.names().await.unwrap(), [&originals[..], &own[4..]].concat());
}

#[tokio::test]
async fn a_drill_makes_no_backup_beside_its_original() {
    let (shelf, original, heir) = restored().await;
    assert_eq!(follow(&shelf, &heir, 1..3).await, [""; 0], "the original's next one is not late yet");
    assert_eq!(follow(&shelf, &original, 2..3).await.len(), 1);
    let refusal = heir.due_ms(&shelf.repository, NOW_MS + 9 * HOUR_MS).await.unwrap_err();
    assert!(refusal.to_string().contains("skein backup stop"), "{refusal}");
}

#[tokio::test]
async fn a_drills_backups_postpone_and_push_out_none() {
    let (shelf, original, heir) = restored().await;
    let last = shelf.repository.names().await.unwrap().pop().unwrap();
    follow(&shelf, &heir, 3..6).await;
    assert_eq!(follow(&shelf, &original, 5..7).await.len(), 2);
    assert!(shelf.repository.names().await.unwrap().contains(&last));
    follow(&shelf, &original, 7..9).await;
    assert_eq!(shelf.repository.names().await.unwrap().len(), 2, "they go in the end");
}
