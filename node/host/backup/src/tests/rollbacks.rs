//! Rolling volumes back to a backup, and copying files out of one.

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use super::*;

impl Shelf {
    async fn open(&self) -> VerifiedBackup {
        VerifiedBackup::open(self.repository.clone(), self.secret.clone(), None).await.unwrap()
    }

    async fn roll_back(&self, cluster: &Fake) -> Result<Vec<String>> {
        let restore = self.open().await.replacing_data(true);
        let plan = restore.plan(cluster, &RestoreSelection::Namespace("shop".into())).await?;
        restore.apply(cluster, &plan, &drop).await.map(|()| plan.lines().to_vec())
    }

    async fn copy_files(&self, claim: &str, paths: &[&str], directory: &Path, image: NewScratchImage) -> Result<()> {
        let (claim, paths) = (("shop".to_owned(), claim.to_owned()), paths.iter().map(PathBuf::from).collect());
        let restore = self.open().await;
        let plan = restore.plan_files(&FileRequest { claim, paths, directory: directory.to_owned() }).await?;
        restore.copy_files(&plan, image, &drop).await
    }
}

/// A backup of the shop, and the shop after an update.
async fn updated_shop() -> (Shelf, Fake) {
    let (shelf, mut shop) = (Shelf::new().await, Fake::shop());
    shop.state.objects.push(object("Deployment", "dropped", json!({})));
    shelf.back_up(&shop, 0, None).await;
    shop.state.objects.pop();
    shop.state.objects.push(object("Deployment", "added", json!({})));
    shop.state.objects[0].value["spec"] = json!({"image": "2"});
    shop.log.take();
    (shelf, shop)
}

#[tokio::test]
async fn a_rollback_replaces_the_volumes_only_after_the_later_pods_have_ended() {
    let (shelf, shop) = updated_shop().await;
    let lines = shelf.roll_back(&shop).await.unwrap();
    assert!(lines[0].starts_with("replace PersistentVolumeClaim shop/db-0 with its data"), "{lines:?}");
    assert!(lines.contains(&"keep    Deployment shop/added (the backup does not have it)".to_owned()), "{lines:?}");
    let expected = "Replace StatefulSet/db?dryRun=All, check db-0 www, displace db-0 www, Replace StatefulSet/db, \
                    end the pods of db, Create PersistentVolumeClaim, write 0=1, write 2=2, finish, \
                    Get PersistentVolumeClaim/db-0, Patch PersistentVolumeClaim/db-0, adopt www=hello, Create Deployment";
    assert_eq!(shop.log.take().join(", "), expected);
}

#[tokio::test]
async fn a_rollback_that_is_repeated_without_its_claims_keeps_that_order() {
    let (shelf, mut shop) = updated_shop().await;
    shop.state.objects.retain(|object| object.kind() != "PersistentVolumeClaim");
    shelf.roll_back(&shop).await.unwrap();
    assert_eq!(shop.log.take()[1..4], ["Replace StatefulSet/db", "end the pods of db", "Create PersistentVolumeClaim"]);
}

#[tokio::test]
async fn a_damaged_backup_displaces_no_volume() {
    let (shelf, shop) = updated_shop().await;
    fs::remove_file(shelf.extent("2")).unwrap();
    assert!(shelf.roll_back(&shop).await.is_err());
    assert_eq!(shop.log.take(), ["Replace StatefulSet/db?dryRun=All", "check db-0 www"]);
}

#[tokio::test]
async fn a_volume_that_no_backup_has_stops_the_rollback() {
    let (shelf, shop) = (Shelf::new().await, Fake::shop());
    let options = BackupOptions { volumes: Some(vec!["shop/www".into()]), ..BackupOptions::default() };
    create(&shelf.repository, &shop, &options, NOW_MS, &drop).await.unwrap();
    let error = shelf.roll_back(&shop).await.unwrap_err().to_string();
    assert!(error.starts_with("no backup here has data of shop/db-0") && shop.log.take().is_empty(), "{error}");
}

#[tokio::test]
async fn a_replicated_volume_counts_with_its_data_and_not_with_its_capacity() {
    let (shelf, mut shop) = (Shelf::new().await, Fake::empty());
    shop.claim("db-0", Some([vec![1, 2], vec![0; 98]].concat()));
    for after_ms in [0, 1] {
        let backup = shelf.back_up(&shop, after_ms, None).await;
        assert_eq!(backup.volume_bytes, 2 * EXTENT_BYTES as u64);
        assert_eq!(shelf.repository.describe(&backup.name).await.unwrap().0, backup);
    }
}

fn no_image() -> NewScratchImage {
    Box::new(|_, _| panic!("a folder needs no image"))
}

fn names_in(directory: &Path) -> BTreeSet<String> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Fills a volume's root. `outside` is a directory of the machine with the file `key`.
fn fill(root: &Path, outside: &Path) {
    fs::create_dir_all(root.join("docs")).unwrap();
    fs::create_dir_all(outside).unwrap();
    fs::write(outside.join("key"), "secret").unwrap();
    fs::write(root.join("a-first"), "letter").unwrap();
    fs::hard_link(root.join("a-first"), root.join("docs/letter")).unwrap();
    fs::write(root.join("docs/shell"), "").unwrap();
    fs::set_permissions(root.join("docs/shell"), fs::Permissions::from_mode(0o4755)).unwrap();
    symlink(outside, root.join("escape")).unwrap();
}

/// The rules that hold for both forms of volumes.
async fn check_copies(shelf: &Shelf, claim: &str, place: &Path, image: &dyn Fn() -> NewScratchImage) {
    let into = place.join("new/into");
    let copy =
        async |paths: &[&str]| shelf.copy_files(claim, paths, &into, image()).await.map_err(|error| error.to_string());
    copy(&["/docs/letter"]).await.unwrap();
    assert_eq!(fs::read_to_string(into.join("letter")).unwrap(), "letter");

    fs::write(into.join("letter"), "edited").unwrap();
    assert!(copy(&["docs/letter"]).await.unwrap_err().contains("is never overwritten"));
    assert_eq!(fs::read_to_string(into.join("letter")).unwrap(), "edited");
    assert!(copy(&["../outside/key"]).await.unwrap_err().contains("has .. in it"));
    assert!(copy(&["escape/key"]).await.unwrap_err().contains("has no escape/key"));
    assert!(copy(&["docs", "typo"]).await.unwrap_err().contains("has no typo"));
    assert!(copy(&["escape", "escape/key"]).await.unwrap_err().contains("overlap"));
    assert_eq!(names_in(&into), ["letter".to_owned()].into(), "a failure leaves nothing");

    copy(&["escape"]).await.unwrap();
    assert!(into.join("escape").is_symlink());
    copy(&[]).await.unwrap();
    assert_eq!(into.join(claim).join("docs/shell").metadata().unwrap().permissions().mode() & 0o7777, 0o755);
    assert_eq!(names_in(&into), [claim, "escape", "letter"].map(str::to_owned).into());
}

#[tokio::test]
async fn files_of_a_directory_are_copied_without_overwriting_or_leaving_the_directory() {
    let (shelf, shop) = (Shelf::new().await, Fake::shop());
    fill(&shop.dir.path().join("www"), &shop.dir.path().join("outside"));
    shelf.back_up(&shop, 0, None).await;
    check_copies(&shelf, "www", shop.dir.path(), &no_image).await;
    let error = shelf.copy_files("ww", &[], shop.dir.path(), no_image()).await.unwrap_err().to_string();
    assert!(error.ends_with("it has pvc/db-0, pvc/www"), "{error}");
}

/// An image that shows a directory's files, once it has got the extents of `db-0`.
struct Mounted(PathBuf, Vec<u32>);

impl ScratchImage for Mounted {
    fn write(&mut self, extent: u32, _: &[u8]) -> io::Result<()> {
        self.1.push(extent);
        Ok(())
    }

    fn visit(&self, visit: RootVisitor) -> io::Result<()> {
        assert_eq!(self.1, [0, 2]);
        visit(&self.0)
    }
}

#[tokio::test]
async fn files_of_an_image_are_copied_without_overwriting_or_leaving_the_directory() {
    let (shelf, shop) = (Shelf::new().await, Fake::shop());
    let root = shop.dir.path().join("mounted");
    fill(&root, &shop.dir.path().join("outside"));
    shelf.back_up(&shop, 0, None).await;
    let image = || -> NewScratchImage {
        let root = root.clone();
        Box::new(move |_, _| Ok(Box::new(Mounted(root, Vec::new()))))
    };
    check_copies(&shelf, "db-0", shop.dir.path(), &image).await;
}
