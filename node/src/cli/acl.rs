//! `quorate acl`: manages and checks the rules that say which topics a client may use.

use clap::{Args, Subcommand, ValueEnum, value_parser};
use quorate_admin::AdminClient;
use quorate_admin::api::{
    AclCheck, AclDecision, AclReason, Action, CheckedAction, NewRule, Permission, RuleCondition,
    RuleFilter, RuleImport, RuleInfo, RuleUpdate,
};

use super::access::{ImportArgs, count, note_held_back, note_unconfirmed};
use super::page::PageArgs;
use super::progress::{APPLYING, with_spinner};
use super::prompt::confirm;
use crate::terminal::{Failure, Output, Table, display_name, one_line};

#[derive(Debug, Subcommand)]
pub(super) enum AclCommand {
    /// Add a rule; from the first one on, whatever no rule allows is denied
    Add(AddArgs),
    /// Change a rule in one step; whatever is not given stays as it is
    Update(UpdateArgs),
    /// List rules in the order in which they are checked
    List {
        /// Show only the rules that name this user
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        /// Show only the rules that name this client ID
        #[arg(long, value_name = "ID")]
        client: Option<String>,
        /// Show only the rules that name this group
        #[arg(long, value_name = "NAME")]
        group: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Remove a rule; subscribers miss what it allowed from now on, so edit with `update`
    Remove {
        /// Rule ID, as shown by `quorate acl list`
        id: u64,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Import a mosquitto ACL file or an EMQX acl.conf, after the existing rules
    Import {
        #[command(flatten)]
        source: ImportArgs,
        /// Remove the existing rules, other than those of the access file and for groups
        #[arg(long)]
        replace: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Show whether a client may publish or subscribe, and which rule decides
    Check(CheckArgs),
}

#[derive(Debug, Args)]
pub(super) struct AddArgs {
    /// Whether the rule allows or denies
    permission: PermissionArg,
    /// Requests to which the rule applies
    #[arg(long)]
    action: ActionArg,
    /// Topic filter; may contain ${username} and ${clientid}
    #[arg(long, value_name = "FILTER")]
    topic: String,
    #[command(flatten)]
    conditions: ConditionArgs,
    /// Rules with a lower priority are checked first
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        allow_negative_numbers = true
    )]
    priority: i32,
    /// Check the rule before all existing ones
    #[arg(long, conflicts_with = "priority")]
    first: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(super) struct UpdateArgs {
    /// Rule ID, as shown by `quorate acl list`
    id: u64,
    /// Whether the rule allows or denies
    permission: Option<PermissionArg>,
    /// Requests to which the rule applies
    #[arg(long)]
    action: Option<ActionArg>,
    /// Topic filter; may contain ${username} and ${clientid}
    #[arg(long, value_name = "FILTER")]
    topic: Option<String>,
    #[command(flatten)]
    conditions: ConditionArgs,
    /// Remove these conditions, such as address,qos; `user` includes --anonymous
    #[arg(long, value_name = "CONDITIONS", value_delimiter = ',')]
    clear: Vec<ConditionArg>,
    /// Rules with a lower priority are checked first
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Check the rule before all others
    #[arg(long, conflicts_with = "priority")]
    first: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct ConditionArgs {
    /// Apply only to this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Apply only to anonymous clients
    #[arg(long, conflicts_with = "user")]
    anonymous: bool,
    /// Apply only to this client ID
    #[arg(long, value_name = "ID")]
    client: Option<String>,
    /// Apply only to this IP address or range, such as 10.0.0.0/8
    #[arg(long, value_name = "CIDR")]
    address: Option<String>,
    /// Apply only to $share/NAME/ subscriptions; only such rules then admit clients to the group
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Apply only to these QoS levels, such as 0,1
    #[arg(long, value_name = "LEVELS", value_delimiter = ',')]
    #[arg(value_parser = value_parser!(u8).range(0..=2))]
    qos: Option<Vec<u8>>,
    /// Apply only to retained publishes or, with `false`, only to the others
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    retain: Option<bool>,
}

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// Request to check
    #[arg(long)]
    action: CheckedActionArg,
    /// Topic to publish to, or filter to subscribe to
    #[arg(long)]
    topic: String,
    /// Check a shared subscription to the filter, in this group
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Name of a stored user, or from a certificate, a JWT or the HTTP backend
    #[arg(long, value_name = "NAME", required_unless_present = "anonymous")]
    user: Option<String>,
    /// Check an anonymous client
    #[arg(long, conflicts_with = "user")]
    anonymous: bool,
    /// Client ID [default: one that no rule names]
    #[arg(long, value_name = "ID")]
    client: Option<String>,
    /// Client's IP address [default: 0.0.0.0]
    #[arg(long, value_name = "IP")]
    address: Option<String>,
    /// QoS of the request
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Check a retained publish
    #[arg(long)]
    retain: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum PermissionArg {
    Allow,
    Deny,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ActionArg {
    Publish,
    Subscribe,
    All,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum CheckedActionArg {
    Publish,
    Subscribe,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ConditionArg {
    User,
    Client,
    Address,
    Qos,
    Retain,
    Group,
}

impl From<PermissionArg> for Permission {
    fn from(arg: PermissionArg) -> Self {
        match arg {
            PermissionArg::Allow => Self::Allow,
            PermissionArg::Deny => Self::Deny,
        }
    }
}

impl From<ActionArg> for Action {
    fn from(arg: ActionArg) -> Self {
        match arg {
            ActionArg::Publish => Self::Publish,
            ActionArg::Subscribe => Self::Subscribe,
            ActionArg::All => Self::All,
        }
    }
}

impl From<ConditionArg> for RuleCondition {
    fn from(arg: ConditionArg) -> Self {
        match arg {
            ConditionArg::User => Self::User,
            ConditionArg::Client => Self::Client,
            ConditionArg::Address => Self::Address,
            ConditionArg::Qos => Self::Qos,
            ConditionArg::Retain => Self::Retain,
            ConditionArg::Group => Self::Group,
        }
    }
}

pub(super) async fn run(
    admin: AdminClient,
    command: AclCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        AclCommand::Add(args) => add(&admin, args, output).await,
        AclCommand::Update(args) => update(&admin, args, output).await,
        AclCommand::List {
            user,
            client,
            group,
            page: args,
        } => {
            let filter = RuleFilter {
                user,
                client,
                group,
            };
            let page = admin.find_rules(&filter, &args.request()).await?;
            let if_empty = match page.no_match {
                Permission::Allow => "no rules; every client may use every topic",
                Permission::Deny => "no rules found; whatever no rule allows is denied",
            };
            output.list(args.json, &page, &table(&page.rules), if_empty)?;
            args.hint_next(page.total, page.next.as_deref(), output);
            Ok(())
        }
        AclCommand::Remove { id, yes } => {
            confirm(&format!("Remove rule {id}?"), yes)?;
            let applied = with_spinner(APPLYING, admin.remove_rule(id), output).await?;
            output.line(&format!("removed rule {id}"))?;
            warn_of_opened_group(applied.opened_group.as_deref(), output);
            note_held_back(applied.held_back, output);
            note_unconfirmed(&applied.unconfirmed, output);
            Ok(())
        }
        AclCommand::Import {
            source,
            replace,
            yes,
        } => {
            let format = source.format();
            let text = source.read()?;
            if replace {
                confirm(
                    "Replace all rules, other than those of the access file and for groups?",
                    yes,
                )?;
            }
            let options = RuleImport { format, replace };
            let import = admin.import_rules(&options, text);
            let result = with_spinner("importing rules", import, output).await?;
            let imported = format!("imported {}", count(result.imported, "rule"));
            match result.removed {
                _ if source.json => output.json(&result)?,
                0 => output.line(&imported)?,
                removed => output.line(&format!("{imported}, replacing {removed}"))?,
            }
            if let Some(earlier) = &result.shadowed_by {
                let earlier = describe(earlier);
                output.warning(&format!(
                    "an imported rule never matches, because it comes after {earlier}"
                ));
                output.hint("remove that rule, or import all rules at once with --replace");
            }
            note_first_rule(result.first_rule, output);
            note_held_back(result.held_back, output);
            note_unconfirmed(&result.unconfirmed, output);
            Ok(())
        }
        AclCommand::Check(args) => check(&admin, args, output).await,
    }
}

async fn add(admin: &AdminClient, args: AddArgs, output: &Output) -> Result<(), Failure> {
    let rule = NewRule {
        permission: args.permission.into(),
        action: args.action.into(),
        topic: args.topic,
        user: args.conditions.user,
        anonymous: args.conditions.anonymous,
        client: args.conditions.client,
        address: args.conditions.address,
        qos: args.conditions.qos,
        retain: args.conditions.retain,
        group: args.conditions.group,
        priority: args.priority,
        first: args.first,
    };
    let created = with_spinner(APPLYING, admin.add_rule(&rule), output).await?;
    let id = created.id;
    if args.json {
        output.json(&created)?;
    } else {
        output.line(&format!("added rule {id}"))?;
    }
    note_first_rule(created.first_rule, output);
    note_protected_group(created.protects_group, output);
    warn_of_mistakes(id, &rule.topic, created.shadowed_by.as_ref(), output);
    note_held_back(created.held_back, output);
    note_unconfirmed(&created.unconfirmed, output);
    Ok(())
}

async fn update(admin: &AdminClient, args: UpdateArgs, output: &Output) -> Result<(), Failure> {
    let request = RuleUpdate {
        permission: args.permission.map(Permission::from),
        action: args.action.map(Action::from),
        topic: args.topic,
        user: args.conditions.user,
        anonymous: args.conditions.anonymous,
        client: args.conditions.client,
        address: args.conditions.address,
        qos: args.conditions.qos,
        retain: args.conditions.retain,
        group: args.conditions.group,
        clear: args.clear.into_iter().map(RuleCondition::from).collect(),
        priority: args.priority,
        first: args.first,
    };
    let updated = with_spinner(APPLYING, admin.update_rule(args.id, &request), output).await?;
    if args.json {
        output.json(&updated)?;
    } else {
        output.line(&format!("updated {}", one_line(&describe(&updated.rule))))?;
    }
    note_protected_group(updated.protects_group, output);
    warn_of_opened_group(updated.opened_group.as_deref(), output);
    let topic = request.topic.unwrap_or_default();
    warn_of_mistakes(args.id, &topic, updated.shadowed_by.as_ref(), output);
    note_held_back(updated.held_back, output);
    note_unconfirmed(&updated.unconfirmed, output);
    Ok(())
}

fn note_protected_group(is_first: bool, output: &Output) {
    if is_first {
        output.note("only clients that a rule naming this group allows may now be its members");
    }
}

fn warn_of_opened_group(group: Option<&str>, output: &Output) {
    if let Some(group) = group {
        output.warning(&format!(
            "no rule names the group {group:?} any more, so any client with rights to its topics \
             can join it and take its messages"
        ));
        output.hint("to keep it closed, add a rule with --group that allows only its members");
    }
}

fn warn_of_mistakes(id: u64, topic: &str, shadowed_by: Option<&RuleInfo>, output: &Output) {
    if topic.split('/').any(|level| matches!(level, "%u" | "%c")) {
        output.warning("%u and %c are not placeholders; use ${username} and ${clientid}");
    }
    if let Some(earlier) = shadowed_by {
        let earlier = describe(earlier);
        output.warning(&format!(
            "rule {id} never matches, because it comes after {earlier}"
        ));
        output.hint(&format!(
            "to override that rule, run `quorate acl update {id} --first`"
        ));
    }
}

async fn check(admin: &AdminClient, args: CheckArgs, output: &Output) -> Result<(), Failure> {
    let request = AclCheck {
        action: match args.action {
            CheckedActionArg::Publish => CheckedAction::Publish,
            CheckedActionArg::Subscribe => CheckedAction::Subscribe,
        },
        topic: args.topic,
        group: args.group,
        user: args.user.filter(|_| !args.anonymous),
        client: args.client,
        address: args.address,
        qos: args.qos,
        retain: args.retain,
    };
    let result = admin.check_acl(&request).await?;
    if args.json {
        return output.json(&result);
    }
    let decision = match result.decision {
        AclDecision::Allow => "allow",
        AclDecision::Partial => "allowed in part",
        AclDecision::Deny => "deny",
    };
    let rule = result.rule.as_ref().map(describe);
    let reason = match result.reason {
        AclReason::Rule => rule.as_deref().unwrap_or("a rule"),
        AclReason::NoMatch => "no rule matches",
        AclReason::Superuser => "the user is a superuser",
        AclReason::Reserved => "only the broker publishes to $SYS and $sparkplug/certificates",
        AclReason::PartialShare => "a shared subscription needs access to all of its topics",
        AclReason::ProtectedGroup => "rules name this group, and none of them matches",
    };
    output.line(&format!("{decision}: {}", one_line(reason)))?;
    if result.external {
        output.note("no such user is stored; checked as a name from a certificate, JWT or backend");
    }
    Ok(())
}

fn describe(rule: &RuleInfo) -> String {
    format!("rule {} ({})", rule.id, with_display_names(rule))
}

fn with_display_names(rule: &RuleInfo) -> RuleInfo {
    RuleInfo {
        topic: rule.topic.as_deref().map(display_name),
        user: rule.user.as_deref().map(display_name),
        client: rule.client.as_deref().map(display_name),
        group: rule.group.as_deref().map(display_name),
        ..rule.clone()
    }
}

fn note_first_rule(is_first: bool, output: &Output) {
    if is_first {
        output.note("the default is now deny: clients may use only the topics that a rule allows");
    }
}

fn table(rules: &[RuleInfo]) -> Table<'_, RuleInfo> {
    Table::new(rules)
        .right("ID", |rule| rule.id)
        .right("PRIORITY", |rule| rule.priority)
        .left("PERMISSION", |rule| rule.permission.as_str())
        .left("ACTION", |rule| rule.action.as_str())
        .left("TOPIC", |rule| with_display_names(rule).describe_topic())
        .left("CONDITIONS", |rule| {
            with_display_names(rule).describe_conditions()
        })
        .left("SOURCE", |rule| rule.source.as_str())
}
