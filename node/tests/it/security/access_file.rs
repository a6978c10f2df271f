//! Users and rules that are declared in `auth.file`.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use quorate_mqtt::reason::ReasonCode;
use rustix::fs::{CWD, Mode, OFlags, mkfifoat};
use serde_json::json;

use super::users_and_rules::{add_user, can_log_in, cli_json, listed_ids, login, may_publish};
use crate::support::assertions::{EXIT_CONFIG, EXIT_USAGE, assert_refused};
use crate::support::cluster::Cluster;
use crate::support::command::run;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::wait::{wait_for_listener, wait_for_value, wait_until};

const APPLIED: &str = "applied the access file";
const IN_EFFECT: &str = "access file is already in effect";

fn user(name: &str, password: &str) -> String {
    format!("[[user]]\nname = {name:?}\npassword = {password:?}\n")
}

fn allow(topic: &str) -> String {
    format!("[[rule]]\npermission = \"allow\"\naction = \"all\"\ntopic = {topic:?}\n")
}

/// Replaces the file as Kubernetes does: by swapping a symbolic link.
fn publish(path: &Path, parts: &[String]) {
    let target = tempfile::NamedTempFile::new_in(path.parent().unwrap());
    let (_, target) = target.unwrap().keep().unwrap();
    fs::write(&target, parts.concat()).unwrap();
    swap_link(path, &target);
}

fn swap_link(path: &Path, target: &Path) {
    let link = path.with_extension("new");
    symlink(target, &link).unwrap();
    fs::rename(link, path).unwrap();
}

/// Waits until a core reads the published file at `path`. To observe the read, it serves the same
/// content once through a named pipe.
fn wait_for_read(path: &Path) {
    let target = fs::read_link(path).unwrap();
    let content = fs::read(path).unwrap();
    let pipe = path.with_extension("pipe");
    mkfifoat(CWD, &pipe, Mode::RUSR | Mode::WUSR).unwrap();
    swap_link(path, &pipe);
    // Opening a pipe with these flags fails until it has a reader.
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let writer = wait_until("the core opens its access file", || {
        rustix::fs::open(&pipe, flags, Mode::empty()).map_err(|error| error.to_string())
    });
    swap_link(path, &target);
    File::from(writer).write_all(&content).unwrap();
    fs::remove_file(pipe).unwrap();
}

/// The fast profile makes a core poll the file more often. It shortens no lease or timeout.
fn settings(path: &Path) -> Vec<String> {
    let file = format!("auth.file={}", path.display());
    vec![file, FAST_TIMING.to_owned()]
}

fn log_count(nodes: &[Node], text: &str) -> usize {
    let logs = nodes.iter().map(Node::full_log);
    logs.map(|log| log.matches(text).count()).sum()
}

#[test]
fn changes_to_the_file_are_applied() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.toml");
    let alice = user("alice", "secret");
    let bob = user("bob", "secret");
    publish(&path, &[alice.clone(), bob, allow("a"), allow("b")]);
    let node = Node::start_serving(dir.path(), "core1", settings(&path));
    let address = node.mqtt_address();
    node.wait_for_log(APPLIED);
    let mut client = login(address, "alice", "alice");
    assert!(may_publish(&mut client, "b") && !may_publish(&mut client, "c"));
    for line in ["user remove alice --yes", "acl remove 1 --yes"] {
        assert_refused(&node.cli(line), EXIT_USAGE, &["access file"], "auth.file");
    }
    add_user(&node, "manual");

    let mut bob = login(address, "bob", "bob");
    let changed = user("bob", "changed");
    let both = format!("{changed}old_password = \"secret\"\n");
    publish(&path, &[both, alice.clone(), allow("a"), allow("b")]);
    wait_until("bob has two passwords", || {
        let users = cli_json(&node, "user list --search bob");
        let has_old = users["users"][0]["old_password"] == true;
        has_old.then_some(()).ok_or_else(|| users.to_string())
    });
    assert!(may_publish(&mut bob, "a") && can_log_in(address, "bob", "secret"));
    publish(&path, &[changed, alice.clone(), allow("a"), allow("c")]);
    bob.expect_disconnect(ReasonCode::NotAuthorized);
    assert!(can_log_in(address, "bob", "changed"));
    assert!(may_publish(&mut client, "c") && !may_publish(&mut client, "b"));
    assert_eq!(listed_ids(&node, "acl list"), json!([1, 3]));

    publish(&path, &[alice, "[[rule".to_owned()]);
    node.wait_for_log("line 4");
    publish(&path, &[]);
    node.wait_for_log("the file is empty");
    fs::remove_file(&path).unwrap();
    node.wait_for_log("No such file");
    assert!(may_publish(&mut client, "c") && can_log_in(address, "bob", "changed"));

    publish(&path, &["# nothing\n".to_owned()]);
    client.expect_disconnect(ReasonCode::NotAuthorized);
    assert_eq!(listed_ids(&node, "user list"), json!(["manual"]));
    assert!(!may_publish(&mut login(address, "manual", "manual"), "a"));
}

#[test]
fn files_that_changed_during_a_stop_hold_for_the_first_client() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.toml");
    let declarations = dir.path().join("declarations.toml");
    let alice = user("alice", "secret");
    publish(&path, &[alice.clone(), user("bob", "secret")]);
    publish(&declarations, &["# nothing\n".to_owned()]);
    // With the default timing, a file takes longer to settle than the node takes to start.
    let settings = vec![
        format!("auth.file={}", path.display()),
        format!("cluster.declarations={}", declarations.display()),
    ];
    let mut node = Node::start_serving(dir.path(), "core1", settings);
    let restart = |node: &mut Node| {
        node.start();
        wait_for_listener(node.mqtt_address());
    };

    node.terminate();
    publish(&path, &[alice]);
    restart(&mut node);
    assert!(!can_log_in(node.mqtt_address(), "bob", "secret"));

    node.terminate();
    let queue = "[[queue]]\nname = 'jobs'\ntopics = ['jobs']\n";
    publish(&declarations, &[queue.to_owned()]);
    restart(&mut node);
    assert_eq!(cli_json(&node, "queue list")["total"], 1);

    // A refused file does not keep the listeners closed.
    node.terminate();
    publish(&path, &[]);
    restart(&mut node);
    assert!(can_log_in(node.mqtt_address(), "alice", "secret"));
}

#[test]
fn check_refuses_files_that_a_core_would_not_apply() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file.toml");
    let check = |key: &str, text: String| {
        fs::write(&path, text).unwrap();
        let setting = format!("{key}={}", path.display());
        run(&["config", "check", "--set", &setting])
    };
    for key in ["auth.file", "cluster.declarations"] {
        let output = check(key, String::new());
        assert_refused(&output, EXIT_CONFIG, &[key, "the file is empty"], "");
    }

    let rule = |name: &str, count: usize| {
        let topics = vec!["a"; count];
        format!(
            "[[rule]]\npermission = 'allow'\naction = 'all'\nuser = {name:?}\ntopic = {topics:?}\n"
        )
    };
    check("auth.file", rule("alice", 10_000) + &rule("bob", 1)).expect_success();
    let output = check("auth.file", rule("alice", 10_000) + &rule("alice", 1));
    assert_refused(&output, EXIT_CONFIG, &["at most 10000 rules"], "");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn core_raises_an_alarm_while_another_file_is_in_force() {
    let dir = tempfile::tempdir().unwrap();
    let paths = [0, 1].map(|n| dir.path().join(format!("access{n}.toml")));
    let good = [user("alice", "secret")];
    let [first, second] = [0, 1].map(|n| {
        publish(&paths[n], &good);
        let node = Node::new(dir.path(), &format!("core{n}"));
        let node = node.with(settings(&paths[n])).started();
        node.wait_for_log(APPLIED);
        node
    });
    let mut cluster = Cluster::new(vec![first]);
    cluster.add(second);
    cluster.cores[1].wait_for_log(IN_EFFECT);
    let has_alarm = |cluster: &Cluster| {
        let alarms = cluster.cores[0].cli("cluster alarms --json").stdout;
        alarms.contains("another core has applied a different file")
    };

    // To the first core, this is the same as a change that was reverted between two of its polls.
    let changed = Instant::now();
    publish(&paths[1], &[user("oops", "secret")]);
    wait_for_value("the alarm", true, || has_alarm(&cluster));
    // Until then, the same change may be on its way to the first core.
    assert!(changed.elapsed() >= Duration::from_secs(4));
    // The restart must not make the core forget that its file has been superseded.
    cluster.cores[0].kill();
    cluster.cores[0].start_as_member();
    wait_for_value("the alarm", true, || has_alarm(&cluster));
    publish(&paths[1], &good);
    wait_for_value("the alarm", false, || has_alarm(&cluster));
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn restarted_core_hashes_its_passwords_again_only_without_their_digest() {
    const COMPARING: &str = "comparing this core's access file";
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.toml");
    publish(&path, &[user("alice", "secret")]);
    let mut node = Node::new(dir.path(), "core1")
        .with(settings(&path))
        .started();
    let noted = node.dir.join("applied-access-file.digest");
    wait_for_value("the digest", true, || noted.exists());
    let record = noted.with_extension("");
    wait_for_value("the record", true, || record.exists());

    node.kill();
    node.start_as_member();
    node.wait_for_log("access file has not changed");
    // A comparison would be due after 4.5 s.
    thread::sleep(Duration::from_secs(6));
    assert!(!node.full_log().contains(COMPARING));

    node.kill();
    fs::remove_file(&noted).unwrap();
    node.start_as_member();
    node.wait_for_log(COMPARING);
    wait_for_value("the digest", true, || noted.exists());
}

#[test]
fn invalid_file_fails_the_start_of_a_core_only() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.toml");
    let node = Node::new(dir.path(), "core1").with(settings(&path));
    let start = node.start_expecting_failure();
    assert_refused(&start, EXIT_CONFIG, &["auth.file"], "");

    publish(&path, &[user("alice", "secret"), "[[rule".to_owned()]);
    let file = format!("auth.file={}", path.display());
    let check = run(&["config", "check", "--set", &file]);
    for output in [check, node.start_expecting_failure()] {
        assert_refused(&output, EXIT_CONFIG, &["access.toml", "line 4"], "");
    }

    // A replicant does not read its file, but waits until the cores have applied theirs.
    let valid = dir.path().join("valid.toml");
    publish(&valid, &[user("alice", "secret")]);
    let mut cluster = Cluster::form(dir.path(), 1);
    cluster.cores[0].kill();
    cluster.cores[0].settings.extend(settings(&valid));
    cluster.cores[0].start_as_member();
    cluster.wait_healthy();
    let replicant = cluster.new_replicant(dir.path(), "rep1");
    cluster.add_replicant(replicant.with(settings(&path)));
}

#[test]
fn core_restarts_with_files_that_have_become_invalid() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.toml");
    let declarations = dir.path().join("declarations.toml");
    publish(&path, &[user("alice", "secret")]);
    fs::write(&declarations, "[[queue]]\nname = 'a'\ntopics = ['a']").unwrap();
    let mut settings = settings(&path);
    settings.push(format!("cluster.declarations={}", declarations.display()));
    let mut node = Node::start_serving(dir.path(), "core1", settings);

    node.terminate();
    publish(&path, &[user("bob", "secret"), "[[rule".to_owned()]);
    fs::remove_file(&declarations).unwrap();
    node.start();
    wait_for_listener(node.mqtt_address());
    assert!(can_log_in(node.mqtt_address(), "alice", "secret"));
    assert!(!can_log_in(node.mqtt_address(), "bob", "secret"));
    assert_eq!(cli_json(&node, "queue list")["total"], 1);
    wait_for_value("both alarms", true, || {
        let alarms = node.cli("cluster alarms --json").stdout;
        let parts = ["file_refused", "access.toml", "declarations.toml"];
        parts.iter().all(|part| alarms.contains(part))
    });
}

#[test]
fn rule_that_never_matches_fails_the_check_and_raises_an_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.toml");
    publish(&path, &[allow("a"), allow("$stream/log/a")]);
    let file = format!("auth.file={}", path.display());
    let check = run(&["config", "check", "--set", &file]);
    let expected = ["access.toml", "$stream/log/a", "would never match"];
    assert_refused(&check, EXIT_CONFIG, &expected, "`$stream/log`");

    let node = Node::start_serving(dir.path(), "core1", settings(&path));
    let has_alarm = || {
        let alarms = node.cli("cluster alarms --json").stdout;
        alarms.contains("rule_never_matches") && alarms.contains("$stream/log/a")
    };
    wait_for_value("the alarm", true, has_alarm);
    publish(&path, &[allow("a"), allow("$stream/log")]);
    wait_for_value("the alarm", false, has_alarm);
    run(&["config", "check", "--set", &file]).expect_success();
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn cores_apply_a_file_once_and_do_not_fight() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::form(dir.path(), 3);
    let paths = [0, 1, 2].map(|n| dir.path().join(format!("access{n}.toml")));
    cluster.cores.iter_mut().for_each(Node::kill);
    for (core, path) in cluster.cores.iter_mut().zip(&paths) {
        publish(path, &[user("alice", "secret"), allow("a")]);
        core.settings.extend(settings(path));
        core.start();
    }
    cluster.wait_healthy();
    // A core whose commit has timed out tries again, and may find its own change in effect.
    let applied = || log_count(&cluster.cores, APPLIED);
    let outcomes = || applied() + log_count(&cluster.cores, IN_EFFECT);
    wait_for_value("the outcomes", 3, outcomes);
    assert!(applied() <= 1);

    publish(&paths[1], &[user("bob", "secret"), allow("a")]);
    wait_for_value("the outcomes", 4, outcomes);
    for (core, path) in cluster.cores.iter().zip(&paths) {
        wait_for_value("the users", json!(["bob"]), || {
            listed_ids(core, "user list")
        });
        // A core reads its file twice before it applies it, and again only afterwards. The first
        // of these four reads may belong to a poll that began before the change.
        for _ in 0..4 {
            wait_for_read(path);
        }
    }
    assert_eq!(outcomes(), 4);
    assert!(applied() <= 2);
    assert_eq!(listed_ids(&cluster.cores[1], "user list"), json!(["bob"]));
    assert_eq!(listed_ids(&cluster.cores[1], "acl list"), json!([1]));

    // Its outdated file would remove bob, and that user's sessions.
    let outdated = &mut cluster.cores[0];
    outdated.kill();
    outdated.start_as_member();
    outdated.wait_for_log("has not changed since this core applied it");
    cluster.wait_healthy();
    assert_eq!(listed_ids(&cluster.cores[1], "user list"), json!(["bob"]));
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn new_core_applies_a_different_file_only_once_it_changes() {
    let dir = tempfile::tempdir().unwrap();
    let current = dir.path().join("current.toml");
    let outdated = dir.path().join("outdated.toml");
    publish(&current, &[user("bob", "secret")]);
    publish(&outdated, &[user("removed", "secret")]);
    let [first, second] = [("core1", &current), ("core2", &outdated)].map(|(name, path)| {
        let node = Node::new(dir.path(), name).with(settings(path)).started();
        node.wait_for_log(APPLIED);
        node
    });
    let mut cluster = Cluster::new(vec![first]);
    cluster.add(second);

    let wait_for_alarm = |core: &Node| {
        wait_until("the core raises an alarm", || {
            let alarms = cli_json(core, "cluster alarms").to_string();
            let is_raised = alarms.contains("this core is new");
            is_raised.then_some(()).ok_or(alarms)
        });
        assert_eq!(listed_ids(core, "user list"), json!(["bob"]));
    };
    wait_for_alarm(&cluster.cores[1]);
    cluster.cores[1].kill();
    cluster.cores[1].start_as_member();
    cluster.wait_healthy();
    wait_for_alarm(&cluster.cores[1]);

    publish(&outdated, &[user("carol", "secret")]);
    wait_for_value("the users", json!(["carol"]), || {
        listed_ids(&cluster.cores[0], "user list")
    });
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn refused_file_is_retried_without_hashing_its_passwords_again() {
    const HASHED: &str = "hashed the passwords of the access file";
    const REFUSED: &str = "this core is new";
    let dir = tempfile::tempdir().unwrap();
    let paths = [0, 1].map(|n| dir.path().join(format!("access{n}.toml")));
    let [first, second] = [0, 1].map(|n| {
        publish(&paths[n], &[user(&format!("user{n}"), "secret")]);
        let node = Node::new(dir.path(), &format!("core{n}"));
        let node = node.with(settings(&paths[n])).started();
        node.wait_for_log(APPLIED);
        node
    });
    let mut cluster = Cluster::new(vec![first]);
    cluster.add(second);
    let count = |text: &str| log_count(&cluster.cores[1..], text);

    cluster.cores[1].wait_for_log(REFUSED);
    let hashed = count(HASHED);
    assert!(hashed > 0);
    let refused = count(REFUSED);
    wait_for_value("a retry", true, || count(REFUSED) > refused);
    assert_eq!(count(HASHED), hashed);

    publish(&paths[0], &[user("user1", "secret")]);
    cluster.cores[1].wait_for_log(IN_EFFECT);
    assert_eq!(count(HASHED), hashed);
}
