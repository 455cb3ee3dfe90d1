//! `witness`, `vote` and `offline`: who goes on when one of two machines is lost.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use skein_client::text_file;
use skein_client::verbs::confirm;
use skein_status::votes::{Rule, SET_WITNESS, Voter, Votes, WitnessHealth};
use skein_witness::{Outcome, ROUTE, Request, SMB_PASSWORD, Setting, Waiting};

use crate::args::look::Output;
use crate::args::votes::{OfflineFlags, VoteFlags, VoteVerb, WitnessFlags, WitnessVerb};
use crate::client::{Client, ClientError, read};
use crate::failure::{Failure, failure};
use crate::progress;
use crate::screen::{Screen, print, printable};
use crate::table::Table;

/// Longer than all steps of setting a witness that hardly answers.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Shows, sets or unsets the witness.
///
/// # Errors
/// When the daemon is unreachable, or refuses the witness.
pub(crate) async fn witness(client: Client, flags: WitnessFlags) -> Result<(), Failure> {
    match flags.verb {
        None => show(&client, &flags.output, witness_lines).await,
        Some(WitnessVerb::Set { url, password_file }) => {
            let request = Request::SetWitness(setting(&url, password_file.as_deref())?);
            let outcome = progress::during("trying it from both machines", send(&client, request)).await?;
            print_lines(set_lines(&outcome))
        }
        Some(WitnessVerb::Unset) => {
            let Outcome { votes, .. } =
                progress::during("leaving the witness", send(&client, Request::UnsetWitness)).await?;
            print_lines(std::iter::once("The cluster has no witness.".to_owned()).chain(votes.of_two()))
        }
    }
}

/// Shows or chooses who has the deciding vote.
///
/// # Errors
/// When the daemon is unreachable, or the vote cannot move.
pub(crate) async fn vote(client: Client, flags: VoteFlags) -> Result<(), Failure> {
    let request = match flags.verb {
        None => return show(&client, &flags.output, vote_lines).await,
        Some(VoteVerb::Give { node }) => Request::GiveVote(node),
        Some(VoteVerb::Auto) => Request::AutomaticVote,
    };
    let outcome = progress::during("waiting for the voters", send(&client, request)).await?;
    print_lines([who_decides(&outcome.votes)])
}

/// Has this machine go on without the other.
///
/// # Errors
/// When that machine answers or is not needed, or the user declines.
pub(crate) async fn offline(client: Client, flags: OfflineFlags) -> Result<(), Failure> {
    let name = printable(&flags.node);
    let plan = send(&client, Request::PlanOffline(flags.node.clone())).await?;
    print_lines(offline_lines(&name, &plan.waiting))?;
    confirm(&format!("Is {name} off?"), flags.yes)?;
    progress::during("taking over", send(&client, Request::Offline(flags.node))).await?;
    print_lines([format!("This machine continues without {name}.")])
}

async fn send(client: &Client, request: Request) -> Result<Outcome, Failure> {
    match client.within(TIMEOUT).post(ROUTE, &json!(request)).await {
        Err(error @ ClientError::Refused { code: 422, .. }) => Err(failure(&error)),
        answer => read(answer?),
    }
}

async fn show(client: &Client, output: &Output, lines: fn(&Votes) -> Vec<String>) -> Result<(), Failure> {
    let Outcome { votes, .. } = send(client, Request::Show).await?;
    if output.is_json() { print(&format!("{:#}\n", json!(votes))) } else { print_lines(lines(&votes)) }
}

/// Names and reasons come from other machines.
fn print_lines(lines: impl IntoIterator<Item = String>) -> Result<(), Failure> {
    Screen::stdout().print_lines(lines.into_iter().map(|line| printable(&line)))
}

fn setting(url: &str, password_file: Option<&Path>) -> Result<Setting, Failure> {
    let with = |password: Option<&str>| {
        let variable = |name: &str| match password {
            Some(password) if name == SMB_PASSWORD => Some(password.to_owned()),
            _ => std::env::var(name).ok(),
        };
        Setting::new(url, variable).map_err(|error| failure(&error))
    };
    if let Some(path) = password_file {
        if !url.starts_with("smb://") || !url.contains('@') {
            return Err(Failure::usage("--password-file is for the user of a share").next("name smb://USER@HOST/SHARE"));
        }
        let text = text_file::read(path);
        let text = text.map_err(|error| Failure::usage(format!("{} cannot be read: {error}", path.display())))?;
        return with(Some(text.trim_end_matches(['\r', '\n'])));
    }
    match with(None)? {
        setting if !setting.lacks_password() => Ok(setting),
        _ if io::stdin().is_terminal() => with(Some(&skein_client::prompt::ask("Password of the share: ")?)),
        _ => Err(Failure::usage("the share's password is needed")
            .next(format!("name a file with --password-file, or set {SMB_PASSWORD}"))),
    }
}

fn set_lines(outcome: &Outcome) -> Vec<String> {
    let place = outcome.votes.witness.as_deref().unwrap_or("set");
    let mut lines = vec![format!("The witness is {place}. It answered both machines within {} ms.", outcome.delay_ms)];
    lines.extend(outcome.votes.of_two());
    if outcome.is_slow {
        let what = "that is slow. If a machine is lost, a database on the other may be restarted before the witness has decided";
        lines.push(format!("warning: {what}. Keep its disk from sleeping."));
    }
    lines
}

fn witness_lines(votes: &Votes) -> Vec<String> {
    let Some(place) = &votes.witness else {
        let advice = votes.of_two().unwrap_or_else(|| format!("Two machines get one with: {SET_WITNESS}"));
        return vec!["The cluster has no witness.".to_owned(), advice];
    };
    let mut lines = vec![format!("The witness is {place}.")];
    if !votes.are_two() {
        lines.push("It is not used: that takes exactly two machines, both of which vote.".to_owned());
        return lines;
    }
    lines.extend(votes.of_two().filter(|_| votes.has_majority));
    let mut table = Table::new(&["MACHINE", "WITNESS"]);
    for machine in &votes.machines {
        let health = match &machine.witness {
            _ if !machine.is_reachable => "unknown: the machine is unreachable".to_owned(),
            WitnessHealth::Unknown => "not tried yet".to_owned(),
            WitnessHealth::Answers => "answers".to_owned(),
            WitnessHealth::Slow { seconds } => format!("slow: it took {seconds} s"),
            WitnessHealth::Silent { reason } => format!("silent: {reason}"),
        };
        table.rows.push(vec![machine.name.clone(), health]);
    }
    lines.into_iter().chain([String::new()]).chain(table.lines()).collect()
}

fn who_decides(votes: &Votes) -> String {
    let chosen = votes.machines.iter().find(|machine| machine.is_chosen);
    let drained = votes.machines.iter().find(|machine| machine.is_drained);
    match votes.rule() {
        Rule::Witness => {
            let later =
                chosen.map(|it| format!(" If it does not respond, {} becomes the tiebreaker, as you chose.", it.name));
            format!("The witness decides which machine takes over.{}", later.unwrap_or_default())
        }
        Rule::Alone(only) => format!("{} is the only machine that votes.", only.name),
        Rule::Majority if votes.count().is_multiple_of(2) => "The votes are changing.".to_owned(),
        Rule::Majority => "No machine is the tiebreaker: the votes cannot split evenly.".to_owned(),
        Rule::Deciding(Voter { name, is_chosen, is_drained, .. }) => match (chosen, drained) {
            _ if *is_chosen => format!("{name} is the tiebreaker, as you chose."),
            (_, Some(drained)) if !is_drained => {
                format!("{name} is the tiebreaker, since {} is drained.", drained.name)
            }
            (Some(chosen), _) => {
                format!("{name} is the tiebreaker until {} can take over, as you chose.", chosen.name)
            }
            (None, _) => format!("{name} is the tiebreaker until it is drained or stopped."),
        },
    }
}

fn vote_lines(votes: &Votes) -> Vec<String> {
    let mut table = Table::new(&["MACHINE", "VOTES", "STATE"]);
    for machine in &votes.machines {
        let state = match (machine.is_reachable, machine.is_drained) {
            (false, _) => "unreachable",
            (true, true) => "drained",
            (true, false) if machine.roams => "roams",
            (true, false) => "alive",
        };
        table.rows.push(vec![machine.name.clone(), machine.weight.to_string(), state.to_owned()]);
    }
    [who_decides(votes), String::new()].into_iter().chain(table.lines()).collect()
}

fn offline_lines(name: &str, waiting: &Waiting) -> Vec<String> {
    let mut lines = vec![
        format!(
            "This machine will continue without {name}. No key changes, and {name} is a member again when it returns."
        ),
        format!(
            "Make sure that {name} is off, and that it reaches this machine when it starts again. Otherwise both may write:"
        ),
        "objects are then merged, and if a volume has diverged, one side's replica is quarantined.".to_owned(),
        format!("If {name} ran on after it lost contact with this machine, what it wrote since is missing here."),
    ];
    let lists = [
        ("These volumes have no in-sync replica here", &waiting.without_whole_copy),
        ("These claims have their data only there", &waiting.only_there),
    ];
    for (heading, claims) in lists.into_iter().filter(|(_, claims)| !claims.is_empty()) {
        lines.push(format!("{heading}, and keep waiting for {name}:"));
        lines.extend(claims.iter().map(|claim| format!("  {claim}")));
    }
    lines.extend(maybe_newer_lines(name, &waiting.maybe_newer));
    lines
}

fn maybe_newer_lines(name: &str, claims: &[String]) -> Vec<String> {
    if claims.is_empty() {
        return Vec::new();
    }
    let heading = format!(
        "warning: {name} may have taken over while this machine was away. These volumes would start without what it \
         wrote since:"
    );
    let advice = format!("Bring {name} back if you can. Otherwise a backup may be newer: see skein backup list.");
    [heading].into_iter().chain(claims.iter().map(|claim| format!("  {claim}"))).chain([advice]).collect()
}

/// The voters. `None`: the daemon has no state.
pub(super) async fn current(client: &Client) -> Result<Option<Votes>, Failure> {
    match client.post(ROUTE, &json!(Request::Show)).await {
        Err(ClientError::Refused { code: 503, .. }) => Ok(None),
        response => Ok(Some(read::<Outcome>(response?)?.votes)),
    }
}

/// Prints the volumes that a machine which is about to be removed may have written alone. Returns whether there are any.
pub(super) async fn name_maybe_newer(client: &Client, peer: &str) -> Result<bool, Failure> {
    let plan: Outcome = match client.post(ROUTE, &json!(Request::PlanOffline(peer.to_owned()))).await {
        // It is not the missing one of two.
        Err(ClientError::Refused { .. }) => return Ok(false),
        answer => read(answer?)?,
    };
    print_lines(maybe_newer_lines(peer, &plan.waiting.maybe_newer))?;
    Ok(!plan.waiting.maybe_newer.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deciding_vote_has_its_reason() {
        let voter = |name: &str, weight| Voter { name: name.to_owned(), weight, ..Voter::default() };
        let mut votes = Votes { machines: vec![voter("a", 2), voter("b", 1)], ..Votes::default() };
        assert!(who_decides(&votes).ends_with("until it is drained or stopped."));
        votes.machines[1].is_chosen = true;
        assert_eq!(who_decides(&votes), "a is the tiebreaker until b can take over, as you chose.");
        votes.machines[1].is_drained = true;
        assert_eq!(who_decides(&votes), "a is the tiebreaker, since b is drained.");
    }

    #[test]
    fn offline_names_what_may_be_newer() {
        let lines = offline_lines("b", &Waiting { maybe_newer: vec!["shop/db".to_owned()], ..Waiting::default() });
        assert!(lines[4].starts_with("warning: b may have taken over") && lines[5] == "  shop/db");
    }

    #[test]
    fn offline_names_what_keeps_waiting() {
        let waiting = Waiting { without_whole_copy: vec!["shop/db".to_owned()], ..Waiting::default() };
        let lines = offline_lines("b", &waiting);
        assert_eq!(lines[4..], ["These volumes have no in-sync replica here, and keep waiting for b:", "  shop/db"]);
    }
}
