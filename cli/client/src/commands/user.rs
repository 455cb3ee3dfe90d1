//! `user` and `revoke`: who has access, and ending it.

#[cfg(unix)]
mod add;
#[cfg(unix)]
mod files;
mod login;

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::json;
use skein_users::list::{BoundRole, UserList, UserSummary};
use skein_users::owner::REMOVED_ANNOTATION;
use skein_users::revocations::PHONE_PREFIX;
use skein_users::{ADMIN, binding_name};
use skein_wire::login::SESSION_PREFIX;

use super::run_single_threaded;
use crate::args::query::{ClusterFlags, ListFormat};
use crate::args::user::UserCommand;
use crate::client::{self, Client, encode};
use crate::failure::{CommandError, FAILED};
use crate::printable::printable;
use crate::report::note;
use crate::screen::{Screen, print, print_items};
use crate::table::Table;

pub(super) const USERS: &str = "/skein/v1/users";

/// Runs a command of `user`. A kubeconfig is enough only for the lists.
///
/// # Errors
/// When the daemon is unreachable, or a name is rejected.
pub(crate) fn run(command: UserCommand, data_dir: Option<PathBuf>) -> Result<(), CommandError> {
    match command {
        UserCommand::Ls { output, source } => run_single_threaded(ls(&client::choose(&source, data_dir)?, &output)),
        #[cfg(not(unix))]
        UserCommand::Add(_) => Err(crate::local_node::needed("skein user add")),
        #[cfg(unix)]
        UserCommand::Add(flags) => run_single_threaded(add::run(&client::administrator(data_dir)?, &flags)),
        UserCommand::Password(flags) => {
            run_single_threaded(login::set_password(&client::administrator(data_dir)?, flags))
        }
        UserCommand::Sessions { output, source } => {
            run_single_threaded(login::list_sessions(&client::choose(&source, data_dir)?, &output))
        }
        UserCommand::Rm { names } => run_single_threaded(rm(&client::administrator(data_dir)?, &names)),
    }
}

/// Revokes all of a user's credentials, or ends one session or phone. Its user may do that through a kubeconfig.
///
/// # Errors
/// When the daemon is unreachable, there is no such phone, or the revocation could not be written.
pub(crate) fn revoke(name: &str, source: &ClusterFlags, data_dir: Option<PathBuf>) -> Result<(), CommandError> {
    if name.starts_with(SESSION_PREFIX) {
        run_single_threaded(login::end_session(&client::choose(source, data_dir)?, name))
    } else if name.starts_with(PHONE_PREFIX) {
        run_single_threaded(sign_out_phone(&client::choose(source, data_dir)?, name))
    } else if source.kubeconfig.is_some() || source.context.is_some() {
        Err(CommandError::usage("a kubeconfig is enough only to sign a phone out or to end a session")
            .next("to revoke a user, run skein login ADDRESS, or run this with sudo on one of the cluster's machines"))
    } else {
        run_single_threaded(revoke_user(&client::administrator(data_dir)?, name))
    }
}

async fn sign_out_phone(client: &Client, name: &str) -> Result<(), CommandError> {
    client.post("/skein/v1/page/sign-out", &json!({"phone": name})).await?;
    print(&format!("{name} is signed out\n"))
}

async fn revoke_user(client: &Client, name: &str) -> Result<(), CommandError> {
    client.post("/skein/v1/revoke", &json!({"user": name})).await?;
    print(&match name {
        ADMIN => "the administrator's phones and logins to the registry are revoked; its kubeconfig lasts until skein rotate\n".to_owned(),
        "root" => "root's logins to the registry are revoked; the phones of sudo skein ui are admin's: see skein user ls\n".to_owned(),
        _ => format!("all credentials issued to {name} so far are revoked; role bindings of {name} remain\n"),
    })
}

/// All users, or the caller alone if that may see no more.
pub(super) async fn read(client: &Client) -> Result<UserList, CommandError> {
    client::read(client.get(USERS).await?)
}

/// A user's roles before one is set, by which the command can say what the new role has replaced.
#[derive(Debug)]
pub struct RolesBefore {
    user: String,
    roles: Vec<BoundRole>,
}

impl RolesBefore {
    /// Reads the roles that a user has now.
    ///
    /// # Errors
    /// When the daemon is unreachable.
    pub async fn read(client: &Client, user: &str) -> Result<Self, CommandError> {
        let roles = read(client).await?.user(user).map_or_else(Vec::new, |user| user.roles.clone());
        Ok(RolesBefore { user: user.to_owned(), roles })
    }

    /// Reports the roles that the user has lost since, and returns the present ones.
    ///
    /// # Errors
    /// When the daemon is unreachable.
    pub async fn report_lost(self, client: &Client) -> Result<Vec<BoundRole>, CommandError> {
        let present = RolesBefore::read(client, &self.user).await?.roles;
        let lost = BTreeSet::from_iter(self.roles.iter().filter(|role| !present.contains(role)).map(words_for));
        if !lost.is_empty() {
            note(format!("{} no longer has {}.", self.user, Vec::from_iter(lost).join(", ")));
        }
        Ok(present)
    }
}

fn warn_of(list: &UserList) {
    list.warnings.iter().for_each(|warning| note(format!("warning: {warning}")));
}

/// Prints all problems of a command that has changed nothing.
fn rejection(problems: &[String]) -> CommandError {
    problems.iter().for_each(|problem| note(format!("skein: {problem}")));
    note("       nothing was changed");
    CommandError::exit(FAILED)
}

async fn ls(client: &Client, output: &ListFormat) -> Result<(), CommandError> {
    let list = read(client).await?;
    warn_of(&list);
    if output.is_json() { print_items(&list.items) } else { Screen::stdout().print_lines(table(&list).lines()) }
}

/// A row for each credential.
fn table(list: &UserList) -> Table {
    let mut table = Table::new(&["NAME", "CREDENTIAL", "UNTIL", "ROLES"]);
    for user in &list.items {
        let roles = Vec::from_iter(BTreeSet::from_iter(user.roles.iter().map(words_for)));
        let roles = if roles.is_empty() { "-".to_owned() } else { roles.join(", ") };
        for credential in &user.credentials {
            let description = credential.description().to_owned();
            table.rows.push(vec![user.name.clone(), description, credential.until(), roles.clone()]);
        }
        if user.has_password {
            table.rows.push(vec![user.name.clone(), "password".to_owned(), "-".to_owned(), roles]);
        } else if user.credentials.is_empty() {
            table.rows.push(vec![user.name.clone(), "none known".to_owned(), "-".to_owned(), roles]);
        }
    }
    table
}

pub(super) fn words_for(role: &BoundRole) -> String {
    match role.namespace.as_str() {
        "" => format!("{} everywhere", role.name),
        namespace => format!("{} in {namespace}", role.name),
    }
}

async fn rm(client: &Client, names: &[String]) -> Result<(), CommandError> {
    let list = read(client).await?;
    let problem = |name: &String| match list.user(name) {
        _ if name == ADMIN => Some("the administrator stays; skein rotate ends its kubeconfig".to_owned()),
        // The revocation would end this login before the user's roles are deleted.
        _ if client.login_user() == Some(name.as_str()) => {
            Some(format!("you are logged in as {name}; remove that user as another administrator, or on a node"))
        }
        _ if name.starts_with(PHONE_PREFIX) => Some(format!("that is a phone; sign it out with: skein revoke {name}")),
        None => Some(format!("there is no user {name}; skein user ls lists them, and skein revoke takes any name")),
        Some(_) => None,
    };
    let problems = Vec::from_iter(names.iter().filter_map(problem));
    if !problems.is_empty() {
        return Err(rejection(&problems));
    }
    let mut left = Vec::new();
    for user in list.items.iter().filter(|user| names.contains(&user.name)) {
        let lines = remove(client, user).await?;
        Screen::stdout().print_lines(lines.iter().map(|line| printable(line)))?;
        left.extend(user.namespaces.iter().map(String::as_str));
    }
    if left.is_empty() {
        return Ok(());
    }
    print(&format!(
        "Their data stays, and their pods run on. To delete all: kubectl delete namespace {}\n",
        left.join(" ")
    ))
}

/// The revocation comes first, since it is what ends access. Until the last step the user is listed, so the command can be repeated.
async fn remove(client: &Client, user: &UserSummary) -> Result<Vec<String>, CommandError> {
    let response = client.post("/skein/v1/revoke", &json!({"user": user.name})).await?;
    let mut lines = vec![format!("{} has no access any more.", user.name)];
    for role in user.roles.iter().filter(|role| role.group.is_empty()) {
        let path = match role.namespace.as_str() {
            "" => "clusterrolebindings".to_owned(),
            namespace => format!("namespaces/{namespace}/rolebindings"),
        };
        let path = format!("/apis/rbac.authorization.k8s.io/v1/{path}/{}", encode(&role.binding));
        let is_skeins = role.binding == binding_name(&user.name, &role.name);
        if is_skeins && client.get(&path).await?["subjects"][1].is_null() {
            client.delete(&path).await?;
        } else {
            let (binding, role) = (&role.binding, words_for(role));
            lines
                .push(format!("warning: the binding {binding} stays, and gives {role} to whoever gets this name next"));
        }
    }
    for namespace in &user.namespaces {
        let patch = json!({"metadata": {"annotations": {REMOVED_ANNOTATION: response["revoked"]}}});
        client.patch(&format!("/api/v1/namespaces/{namespace}"), &patch).await?;
    }
    Ok(lines)
}
