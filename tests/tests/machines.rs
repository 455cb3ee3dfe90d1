//! The manual's ways to bring back, move, replace and rename a machine, and to restore a cluster. Their commands are read from its pages.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use skein_tests::failure::{LabError, LabResult, ensure};
use skein_tests::lab::Lab;
use skein_tests::machine::TestMachine;
use skein_tests::steps::print_line;
use skein_tests::wait::eventually;
use skein_tests::{cluster, daemon, image, replicas};

const NODES: &str = include_str!("../../docs/operate/machines.md");
const DIRECTORY: &str = include_str!("../../docs/operate/data-directory.md");
const BACKUP: &str = include_str!("../../docs/data/backup.md");
const TIMEOUT: Duration = Duration::from_secs(60);
const PASSPHRASE: &str = "export SKEIN_BACKUP_PASSPHRASE=only-for-this-test";

/// Three machines. The first is `cellar`; one of the others is `attic`, with the claim `rows`, and the last is `new`.
struct Home<'a> {
    nodes: Vec<TestMachine<'a>>,
    attic: Cell<usize>,
    /// Stands in for `/mnt/usb`. All machines share `/run`.
    stick: tempfile::TempDir,
}

type Step = fn(&Home<'_>) -> LabResult<()>;

const STEPS: [(&str, Step); 7] = [
    ("two machines, and a local claim on one", set_up),
    ("a removed machine joins again", joins_again),
    ("it moves to new hardware", moves),
    ("it is replaced", is_replaced),
    ("it is renamed", is_renamed),
    ("its data directory moves", directory_moves),
    ("the cluster is restored as a service", is_restored),
];

#[test]
fn the_how_tos_keep_a_local_claim() -> LabResult<()> {
    let lab = Lab::with_engines(3)?;
    let nodes = (1..=3).map(|number| TestMachine::boot(lab.host(number), Path::new("/"))).collect::<LabResult<_>>()?;
    let home = Home { nodes, attic: Cell::new(1), stick: tempfile::tempdir_in("/run")? };
    // Each step needs the one before.
    STEPS.into_iter().try_for_each(|(name, step)| {
        print_line(&format!("-- {name}"));
        let logs = || (1..=3).map(|number| cluster::log_of(&lab, number)).collect::<String>();
        step(&home).map_err(|failure| LabError::new(format!("{name}: {failure}\n{}", logs())))
    })
}

impl Home<'_> {
    fn cellar(&self) -> &TestMachine<'_> {
        &self.nodes[0]
    }

    fn attic(&self) -> &TestMachine<'_> {
        &self.nodes[self.attic.get()]
    }

    fn spare(&self) -> &TestMachine<'_> {
        &self.nodes[3 - self.attic.get()]
    }

    /// The spare machine has become `attic`.
    fn swap(&self) {
        self.attic.set(3 - self.attic.get());
    }

    /// Types the first block of commands after a heading, with the lab's paths and with `name` for the node `attic`.
    fn follow(&self, page: &str, heading: &str, name: &str) -> LabResult<()> {
        let block = page.lines().skip_while(|line| *line != heading).skip_while(|line| *line != "```sh").skip(1);
        let lines: Vec<&str> = block.take_while(|line| *line != "```").collect();
        ensure(!lines.is_empty(), || format!("no commands follow {heading}"))?;
        let mut code = String::new();
        for line in lines {
            let (node, command) = match line.split_once("$ ") {
                Some(("cellar", command)) => (self.cellar(), command),
                Some(("attic", command)) => (self.attic(), command),
                Some(("new", command)) => (self.spare(), command),
                _ => return Err(LabError::new(format!("no machine types: {line}"))),
            };
            let own = node.host.directory.display().to_string();
            let command = command
                .trim_start_matches("sudo ")
                .replace("attic", name)
                .replace("/var/lib", &own)
                .replace("/mnt/big", &format!("{own}/big"))
                .replace("/mnt/usb", &self.stick.path().display().to_string())
                .replace("CODE", &code);
            let printed = node.run(&format!("{PASSPHRASE}; {command}"))?;
            if command.starts_with("skein invite") {
                code = printed.lines().next().unwrap_or_default().to_owned();
            }
        }
        Ok(())
    }

    fn invite(&self) -> LabResult<String> {
        Ok(self.cellar().run("skein invite --no-wait | head -n 1")?.trim().to_owned())
    }

    /// Waits until the pod runs on the node of this name, with the row that it wrote at first, and all is well.
    fn has_row(&self, name: &str) -> LabResult<()> {
        // A removal changes the keys.
        self.cellar().run("skein kubeconfig > ~/.kube/config")?;
        let observation = "kubectl exec db-0 -- cat /data/row && kubectl get pod db-0 -o jsonpath={.spec.nodeName}";
        prints(self.cellar(), observation, &format!("first\n{name}"))?;
        prints(self.cellar(), "skein status", "All is well. 2 machines run 1 pod.")?;
        let containers = self.attic().run("docker ps --quiet --filter label=skein.dev/container=db")?;
        ensure(containers.lines().count() == 1, || format!("its containers: {containers}"))
    }
}

/// Waits until a command prints these words, whatever its exit code. Returns all that it printed.
fn prints(node: &TestMachine<'_>, line: &str, words: &str) -> LabResult<String> {
    let check = || {
        let (_, printed) = node.attempt(line)?;
        ensure(printed.contains(words), || format!("`{line}` prints: {printed}")).map(|()| printed)
    };
    Ok(eventually(words, TIMEOUT, check)?.0)
}

/// Expects a rejection with this exit code, which advises this command.
fn rejects(node: &TestMachine<'_>, line: &str, code: i32, advice: &str) -> LabResult<()> {
    let (found, printed) = node.attempt(line)?;
    ensure(found == code && printed.contains(advice), || format!("`{line}` exited with {found}: {printed}"))
}

/// Stops the node and empties its disk, unknown to the others.
fn wipe(node: &TestMachine<'_>) -> LabResult<()> {
    node.run("skein service uninstall --keep-data && skein service uninstall --delete-data --yes").map(drop)
}

fn set_up(home: &Home<'_>) -> LabResult<()> {
    for node in &home.nodes {
        std::fs::copy(daemon::binary()?, node.path("/usr/local/bin/skein"))?;
    }
    home.cellar().run("skein service install --name cellar")?;
    home.attic().run(&format!("skein service install --name attic --join {}", home.invite()?))?;
    let mut claim = replicas::claim("rows", "32Mi", "");
    claim["spec"]["storageClassName"] = json!("local");
    let container = replicas::container("db", image::NAME, "trap exit TERM; sleep 3600 & wait", "rows");
    let set = replicas::stateful_set("db", &[container], &[replicas::volume("rows")], &["attic", "loft"]);
    std::fs::write(home.cellar().path("/root/db.json"), format!("{claim}{set}"))?;
    home.cellar().run("kubectl apply -f db.json")?;
    prints(home.cellar(), "kubectl exec db-0 -- sh -c 'echo first > /data/row && echo written'", "written")?;
    home.has_row("attic")
}

fn give_settings(home: &Home<'_>) -> LabResult<()> {
    home.cellar().run("kubectl label node attic skein.dev/internet=guarded")?;
    home.cellar().run("kubectl taint node attic small:PreferNoSchedule").map(drop)
}

/// Waits until the node of this name has what [`give_settings`] has given it.
fn has_settings(home: &Home<'_>, name: &str) -> LabResult<()> {
    let fields = r"{.metadata.labels.skein\.dev/internet} {.spec.taints[0].key}";
    prints(home.cellar(), &format!("kubectl get node {name} -o jsonpath='{fields}'"), "guarded small").map(drop)
}

fn joins_again(home: &Home<'_>) -> LabResult<()> {
    give_settings(home)?;
    rejects(home.attic(), "skein service install --join 42-acorn-actor-album-alley --again", 1, "skein leave")?;
    home.attic().run("systemctl disable --now skein.service")?;
    home.cellar().run("skein remove attic --yes")?;
    prints(home.cellar(), "skein status", "Volume rows is lost.")?;
    home.attic().run("systemctl restart skein.service")?;
    let status = prints(home.attic(), "skein status", "was removed")?;
    ensure(NODES.contains(&status), || format!("the manual shows another status than:\n{status}"))?;
    rejects(home.attic(), &format!("skein service install --join {}", home.invite()?), 1, "add --again")?;
    home.follow(NODES, "## Joining again", "attic")?;
    home.has_row("attic")?;
    has_settings(home, "attic")
}

fn moves(home: &Home<'_>) -> LabResult<()> {
    home.follow(NODES, "## Moving to new hardware", "attic")?;
    home.swap();
    wipe(home.spare())?;
    home.has_row("attic")
}

fn is_replaced(home: &Home<'_>) -> LabResult<()> {
    let back_up = format!("{PASSPHRASE}; skein backup --to {}/backups --every 6h", home.stick.path().display());
    home.cellar().run(&format!("{back_up} --no-volumes"))?;
    prints(home.cellar(), "skein status", "old. No scheduled backup covers volume default/rows.")?;
    home.cellar().run(&format!("{back_up} --keep 5"))?;
    prints(home.cellar(), "skein status", "old.\n")?;
    wipe(home.attic())?;
    let join = format!("skein service install --name attic --join {}", home.invite()?);
    rejects(home.spare(), &join, 1, "`sudo skein remove attic`")?;
    rejects(home.cellar(), "kubectl delete node attic", 1, "sudo skein remove attic")?;
    home.follow(NODES, "## Replacing", "attic")?;
    home.swap();
    home.has_row("attic")
}

fn is_renamed(home: &Home<'_>) -> LabResult<()> {
    let attic = home.attic();
    give_settings(home)?;
    rejects(attic, "skein service install --name loft", 2, "run `skein leave` and join with --again --name loft")?;
    rejects(attic, "skein service install --pod-range 10.48.0.0/12", 2, "leave that setting out")?;
    attic.run("systemctl disable --now skein.service")?;
    rejects(
        attic,
        &format!("skein service install --join {} --again --name loft", home.invite()?),
        1,
        "`skein leave` first",
    )?;
    // Version 0.4 would have written that unit, and noted its own release.
    attic.run(r#"sed -i 's/"joined_with": [0-9]*/"joined_with": 4/' "$SKEIN_DATA_DIR/cluster.json""#)?;
    attic.run(
        "sed -i s/--name=attic/--name=loft/ /etc/systemd/system/skein.service && systemctl restart skein.service",
    )?;
    prints(attic, r#"cat "$SKEIN_DATA_DIR.log""#, "a setting is ignored: the setting name is loft")?;
    prints(attic, "skein status", "All is well. 2 machines")?;
    home.follow(NODES, "## Renaming", "attic")?;
    home.has_row("loft")?;
    has_settings(home, "loft")
}

fn directory_moves(home: &Home<'_>) -> LabResult<()> {
    std::fs::create_dir(home.attic().host.directory.join("big"))?;
    home.follow(DIRECTORY, "# Moving a node's data directory", "loft")?;
    home.has_row("loft")?;
    home.attic().run("unset SKEIN_DATA_DIR; skein status && skein invite --no-wait").map(drop)
}

fn is_restored(home: &Home<'_>) -> LabResult<()> {
    home.cellar().run("skein service uninstall --keep-data")?;
    let moved = home.attic().host.directory.join("big/skein");
    home.attic().run(&format!("skein service uninstall --keep-data --data-dir {}", moved.display()))?;
    let new = home.spare();
    // The pod's affinity asks for that name.
    new.run("hostname attic")?;
    home.follow(BACKUP, "### On an empty machine", "attic")?;
    new.run("systemctl is-active --quiet skein.service")?;
    prints(new, "kubectl exec db-0 -- cat /data/row", "first")?;
    prints(new, "skein backup list", "/backups, keeping 5")?;
    new.run("skein service uninstall --keep-data").map(drop)
}
