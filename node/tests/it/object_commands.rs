//! Tests the commands and the API for streams, queues and delayed messages on a real node.

use std::fmt::Write;
use std::fs;

use quorate_admin::api::PublishRequest;
use quorate_model::retained::QoS;
use serde_json::{Value, json};

use crate::support::assertions::{EXIT_CONFIG, EXIT_USAGE, assert_contains};
use crate::support::client::{connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::command::{CommandOutput, run, words};
use crate::support::mqtt::resume;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::scripted_node::ScriptedNode;
use crate::support::wait::{wait_for_text, wait_for_value};

#[track_caller]
fn stdout(node: &Node, line: &str) -> String {
    node.cli(line).expect_success().to_owned()
}

#[track_caller]
fn query(node: &Node, line: &str) -> Value {
    serde_json::from_str(&stdout(node, &format!("{line} --json"))).unwrap()
}

#[track_caller]
fn assert_fails(node: &Node, line: &str, error: &str) {
    assert_contains(node.cli(line).expect_failure(EXIT_USAGE), error);
}

fn mqtt(node: &Node, line: &str) -> CommandOutput {
    run(&words(&format!("{line} -p {}", node.mqtt_address().port())))
}

#[track_caller]
fn offsets(node: &Node, options: &str) -> Vec<u64> {
    let text = stdout(node, &format!("stream read {options}"));
    let offset = |line: &str| line.split(' ').next().unwrap().parse().unwrap();
    text.lines().map(offset).collect()
}

#[test]
fn objects_are_managed_audited_and_restored() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "old", Vec::new());
    read_a_stream(&node);
    watch_a_slow_reader(&node);
    resolve_dead_letters(&node);
    cancel_a_delayed_message(&node);
    check_errors(&node);
    let audit = stdout(&node, "audit list");
    for action in words("stream.create queue.update queue.retry queue.purge delayed.cancel") {
        assert_contains(&audit, action);
    }

    let declarations = stdout(&node, "export");
    let file = dir.path().join("backup");
    stdout(&node, &format!("backup create {}", file.display()));
    drop(node);
    let restore = format!("backup restore {}", file.display());
    stdout(&Node::new(dir.path(), "new"), &restore);
    let node = Node::start_serving(dir.path(), "new", Vec::new());
    assert_eq!(stdout(&node, "export"), declarations);
    assert_eq!(offsets(&node, "plant"), [0, 1, 2, 3]);
    assert_fails(&node, "delayed cancel --all", "discards 1 message");
    assert_fails(
        &node,
        "queue dead-letters jobs --purge",
        "discards 1 message",
    );
    assert_eq!(query(&node, "delayed cancel --all --yes")["count"], 1);
    assert_eq!(
        query(&node, "queue dead-letters jobs --purge --yes")["count"],
        1
    );

    assert_fails(&node, "stream delete plant", "holds 4 messages");
    stdout(&node, "stream delete plant --yes");
    stdout(&node, "queue delete jobs");
    assert_eq!(stdout(&node, "stream list"), "no streams\n");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn publisher_at_fault_is_named_and_only_its_messages_are_resolved() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "node", Vec::new());
    purge_a_flood(&node);
    resolve_dead_letters_by_publisher(&node);
    assert_contains(&stdout(&node, "audit list"), "stream.purge");
}

#[test]
fn drop_alarm_names_the_publisher_that_paid() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "node", Vec::new());
    stdout(&node, "stream create plant -t plant --max-bytes 20KB");
    let mut good = connect_v5(node.mqtt_address(), "good");
    for _ in 0..20 {
        good.publish(&message("plant", QoS::AtLeastOnce, &[b'x'; 100]));
    }
    // Nothing of this client is left after the eviction.
    let mut bad = connect_v5(node.mqtt_address(), "bad");
    bad.publish(&message("plant", QoS::AtLeastOnce, &vec![b'x'; 20_000]));
    let expected = ["were from anonymous client \"bad\"", "ban add client:bad"];
    wait_for_text(&expected, || Ok(node.cli("cluster alarms").stdout));
    assert_eq!(query(&node, "stream show plant")["stats"]["messages"], 20);
}

#[test]
fn alarm_has_commands_for_the_longest_client_id() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "node", Vec::new());
    stdout(&node, "stream create plant -t plant --max-bytes 20KB");
    let [quiet_id, noisy_id] = ["q", "n"].map(|last| "x".repeat(1_023) + last);
    let mut quiet = connect_v5(node.mqtt_address(), &quiet_id);
    quiet.publish(&message("plant", QoS::AtLeastOnce, b"first"));
    let mut noisy = connect_v5(node.mqtt_address(), &noisy_id);
    for _ in 0..30 {
        noisy.publish(&message("plant", QoS::AtLeastOnce, &[b'x'; 1_000]));
    }
    let ban = format!("ban add client:{noisy_id}");
    let purge = format!("stream purge plant --client {noisy_id}");
    let expected = [ban.as_str(), purge.as_str()];
    wait_for_text(&expected, || Ok(node.cli("cluster alarms").stdout));
    stdout(&node, &ban);
    stdout(&node, &format!("{purge} --yes"));
    assert_eq!(offsets(&node, "plant"), [0]);
}

#[test]
fn full_delayed_quota_refuses_only_delayed_publishes() {
    let dir = tempfile::tempdir().unwrap();
    let settings = vec!["quotas.max_delayed_bytes=100000".to_owned()];
    let node = Node::start_serving(dir.path(), "node", settings);
    let mut client = connect_v5(node.mqtt_address(), "client");
    client.publish(&message(
        "$delayed/600/t",
        QoS::AtLeastOnce,
        &vec![0; 100_000],
    ));
    let mut wait_for_reason = |topic, reason| {
        let publish = message(topic, QoS::AtLeastOnce, b"");
        wait_for_text(&[reason], || {
            Ok(format!("{:?}", client.publish_for_reason(&publish)))
        });
    };
    wait_for_reason("$delayed/600/t", "QuotaExceeded");
    stdout(&node, "stream create other --topic other");
    wait_for_reason("other", "Success");
    let mut bystander = connect_v5(node.mqtt_address(), "bystander");
    bystander.publish(&message("$delayed/600/t", QoS::AtLeastOnce, b""));
    assert_fails(
        &node,
        "delayed cancel --client client",
        "scheduled for later",
    );
    stdout(&node, "delayed cancel --client client --yes");
    assert_eq!(query(&node, "delayed list")["total"], 1);
    wait_for_reason("$delayed/600/t", "Success");
}

#[test]
fn delayed_list_says_that_a_full_queue_refuses_a_message() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "node", Vec::new());
    stdout(&node, "queue create jobs -t jobs --max-bytes 20KB");
    let mut client = connect_v5(node.mqtt_address(), "client");
    let job = message("jobs", QoS::AtLeastOnce, &[b'x'; 5_000]);
    wait_for_text(&["QuotaExceeded"], || {
        Ok(format!("{:?}", client.publish_for_reason(&job)))
    });
    client.publish(&message("$delayed/1/jobs", QoS::AtLeastOnce, b""));
    let due = || query(&node, "delayed list")["messages"][0]["due"].take();
    let first_due = due();
    wait_for_text(&["destination full"], || Ok(stdout(&node, "delayed list")));
    assert_eq!(due(), first_due);
}

#[test]
fn retry_leaves_expired_dead_letters_and_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "node", Vec::new());
    stdout(
        &node,
        "queue create jobs -t jobs --ack-timeout 100ms --max-attempts 1",
    );
    let mut publisher = connect_v5(node.mqtt_address(), "publisher");
    for expiry_s in [Some(1), Some(1), None, Some(600), Some(1)] {
        let mut job = message("jobs", QoS::AtLeastOnce, b"");
        job.properties.expiry_s = expiry_s;
        publisher.publish(&job);
    }
    // This one is due once the short intervals have passed.
    let mut stuck = connect_v5(node.mqtt_address(), "stuck");
    stuck.subscribe_to("later", QoS::AtMostOnce);
    publisher.publish(&message("$delayed/1/later", QoS::AtLeastOnce, b""));
    stuck.expect_message("later", b"");
    stuck.subscribe_to("$queue/jobs/#", QoS::AtLeastOnce);
    let dead_letters = || query(&node, "queue show jobs")["stats"]["dead_letters"].take();
    wait_for_value("the dead letters", json!(5), dead_letters);
    drop(stuck);

    let retry = node.cli("queue dead-letters jobs --retry");
    assert_contains(&retry.stdout, "retried 2 dead letters");
    assert_contains(
        &retry.stderr,
        "cannot deliver 3 expired or unpublishable dead letters",
    );
    let page = query(&node, "queue dead-letters jobs");
    let id = page["messages"][0]["id"].as_str().unwrap();
    let retry = node.cli(&format!("queue dead-letters jobs --retry --id {id}"));
    assert_contains(&retry.stderr, "has expired");
}

#[test]
fn delayed_cancel_during_a_burst_accounts_for_every_message() {
    const COUNT: u64 = 200;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "node", Vec::new());
    stdout(&node, "stream create seen --topic t");
    let mut subscriber = connect_v5(node.mqtt_address(), "subscriber");
    subscriber.subscribe_to("t", QoS::AtMostOnce);
    let mut timer = connect_v5(node.mqtt_address(), "timer");
    for _ in 0..COUNT {
        timer.publish(&message("$delayed/1/t", QoS::AtLeastOnce, b""));
    }
    subscriber.expect_message("t", b"");
    let cancelled = query(&node, "delayed cancel --all --yes")["count"].take();
    assert_eq!(query(&node, "delayed list")["total"], 0);
    let published = offsets(&node, "seen").len() as u64;
    assert_eq!(cancelled, COUNT - published);
}

#[test]
fn cancelling_all_delayed_messages_continues_to_the_end() {
    let node = ScriptedNode::start();
    let parts = [
        json!({"count": 5, "next": "7-9"}),
        json!({"count": 2, "next": null}),
    ];
    node.respond_in_turn("DELETE /delayed", parts);
    let output = node.cli("delayed cancel --all --yes");
    assert_eq!(output.expect_success(), "cancelled 7 delayed messages\n");
    assert_contains(node.requests().last().unwrap(), "from=7%2D9");
}

fn read_a_stream(node: &Node) {
    let created = query(node, "stream create plant --topic plant/# --max-age off");
    assert_eq!(created["id"], 1);
    let mut sensor = connect_v5(node.mqtt_address(), "sensor");
    // The second message fills a page.
    for (topic, size) in [("plant/a", 1), ("plant/b", 300_000), ("plant/a", 1)] {
        sensor.publish(&message(topic, QoS::AtLeastOnce, &vec![b'x'; size]));
    }
    let follower = node.spawn_cli("stream read plant --from 3 --follow --limit 1");
    assert_eq!(offsets(node, "plant"), [0, 1, 2]);
    assert_eq!(offsets(node, "plant --from 15m --topic +/a"), [0, 2]);
    assert!(offsets(node, "plant --from latest").is_empty());
    assert_eq!(
        query(node, "stream read plant --from 2")["client"],
        "sensor"
    );
    for (value, expected) in [("", "plant/a x\n"), ("=false", "$stream/plant@2 x\n")] {
        stdout(
            node,
            &format!("stream update plant --original-topics{value}"),
        );
        let replay = mqtt(node, "sub -v -t $stream/plant@2 -C 1 -W 30");
        assert_eq!(replay.expect_success(), expected);
    }
    sensor.publish(&message("plant/c", QoS::AtLeastOnce, b"live"));
    assert_contains(follower.join().unwrap().expect_success(), "plant/c live\n");
    let series = "quorate_object_messages{kind=\"stream\",name=\"plant\"}";
    assert_eq!(node.metric(series), 4);
}

fn watch_a_slow_reader(node: &Node) {
    let lag = || node.metric("quorate_stream_reader_lag_seconds{name=\"plant\"}");
    let mut client = connect_v5(node.mqtt_address(), "reader");
    client.subscribe_to("$stream/plant@3", QoS::AtLeastOnce);
    wait_for_value("whether the reader lags", true, || lag() > 0);
    client.receive_and_ack();
    wait_for_value("the lag", 0, lag);
}

/// Leaves one dead letter.
fn resolve_dead_letters(node: &Node) {
    stdout(
        node,
        "queue create jobs -t jobs --ack-timeout 100ms --max-attempts 1",
    );
    for job in ["a", "b", "c"] {
        mqtt(node, &format!("pub -q 1 jobs {job}")).expect_success();
    }
    let page = query(node, "queue messages jobs --limit 1");
    assert_eq!(page["total"], 3);
    let first = page["messages"][0]["id"].as_str().unwrap();
    let second = page["next"].as_str().unwrap();

    let mut stuck = connect_v5(node.mqtt_address(), "stuck");
    stuck.subscribe_to("$share/queue:jobs/#", QoS::AtLeastOnce);
    assert_contains(&stdout(node, "queue show jobs"), "1 connected");
    let stats = || query(node, "queue show jobs")["stats"].take();
    wait_for_value("the dead letters", json!(3), || {
        stats()["dead_letters"].take()
    });
    drop(stuck);
    assert_contains(&stdout(node, "queue dead-letters jobs"), "not acknowledged");
    let alarms = || Ok(node.cli("cluster alarms").stdout);
    wait_for_text(&["\"jobs\" has dead letters"], alarms);

    let updated = query(node, "queue update jobs --ack-timeout 1m --prefetch 5");
    assert_eq!(updated["delivery"]["prefetch"], 5);
    assert_eq!(updated["delivery"]["max_attempts"], 1);
    let purge = format!("queue dead-letters jobs --purge --id {first} --yes");
    assert_eq!(stdout(node, &purge), "purged 1 dead letter\n");
    assert_fails(node, &purge, "has no dead letter");
    stdout(
        node,
        &format!("queue dead-letters jobs --retry --id {second}"),
    );
    let worker = mqtt(node, "sub -t $queue/jobs -C 1 -W 30");
    assert_eq!(worker.expect_success(), "b\n");
    wait_for_value("the lag", json!(0), || stats()["messages"].take());
}

fn purge_a_flood(node: &Node) {
    stdout(node, "stream create plant -t plant --max-bytes 20KB");
    let mut quiet = connect_v5(node.mqtt_address(), "quiet");
    let mut noisy = connect_v5(node.mqtt_address(), "-noisy");
    quiet.publish(&message("plant", QoS::AtLeastOnce, b"first"));
    for _ in 0..30 {
        noisy.publish(&message("plant", QoS::AtLeastOnce, &[b'x'; 1_000]));
    }
    quiet.publish(&message("plant", QoS::AtLeastOnce, b"last"));
    let purge = "stream purge plant --client -noisy";
    let expected = [
        "from anonymous client \"-noisy\"",
        "ban add client:-noisy",
        purge,
    ];
    wait_for_text(&expected, || Ok(node.cli("cluster alarms").stdout));
    assert_contains(&stdout(node, "stream show plant"), purge);
    let shown = query(node, "stream show plant");
    assert_eq!(shown["largest_publishers"][0]["client"], "-noisy");

    assert_fails(node, purge, "messages of stream `plant`");
    stdout(node, &format!("{purge} --yes"));
    assert_eq!(offsets(node, "plant"), [0, 31]);
    assert_eq!(stdout(node, purge), "purged 0 messages\n");
}

fn resolve_dead_letters_by_publisher(node: &Node) {
    stdout(
        node,
        "queue create jobs -t jobs --ack-timeout 100ms --max-attempts 1",
    );
    // Each of these fills a page.
    let mut large = connect_v5(node.mqtt_address(), "large");
    for _ in 0..2 {
        large.publish(&message("jobs", QoS::AtLeastOnce, &vec![b'x'; 300_000]));
    }
    let mut small = connect_v5(node.mqtt_address(), "small");
    small.publish(&message("jobs", QoS::AtLeastOnce, b"job"));
    let mut stuck = connect_v5(node.mqtt_address(), "stuck");
    stuck.subscribe_to("$queue/jobs/#", QoS::AtLeastOnce);
    wait_for_value("the dead letters", json!(3), || {
        query(node, "queue show jobs")["stats"]["dead_letters"].take()
    });
    drop(stuck);

    let command = |options: &str| format!("queue dead-letters jobs {options}");
    assert_eq!(stdout(node, &command("--export")).lines().count(), 3);
    let exported = query(node, &command("--export --client small"));
    assert_eq!(exported["payload"]["data"], "job");
    let by_id = format!("--export --id {}", exported["id"].as_str().unwrap());
    assert_eq!(query(node, &command(&by_id)), exported);
    assert_fails(node, &command("--export --id 9999"), "no dead letter");
    assert_eq!(stdout(node, &command("--user small")), "no dead letters\n");
    assert_fails(
        node,
        &command("--purge --client large"),
        "discards 2 messages",
    );
    stdout(node, &command("--purge --client large --yes"));
    assert_eq!(query(node, &command("--retry --reason other"))["count"], 0);
    stdout(node, &command("--retry --reason acknowledged"));
    assert_eq!(query(node, "queue messages jobs")["total"], 1);
    stdout(node, "queue purge jobs --client small --yes");
    assert_eq!(query(node, "queue show jobs")["stats"]["bytes"], 0);
}

/// Leaves one delayed message.
fn cancel_a_delayed_message(node: &Node) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let publish = |topic: &str| {
        let request = PublishRequest {
            topic: topic.to_owned(),
            qos: 1,
            ..PublishRequest::default()
        };
        runtime.block_on(node.admin_client().publish(&request))
    };
    publish("$delayed/3600/later").unwrap();
    for topic in words("$delayed/x/a $delayed/9/$SYS/a $delayed/9/$delayed/9/a $queue/jobs") {
        assert!(publish(topic).is_err(), "{topic}");
    }
    mqtt(node, "pub -q 1 $delayed/3600/other x").expect_success();
    let page = query(node, "delayed list");
    assert_eq!(page["total"], 2);
    let first = &page["messages"][0];
    assert_eq!(first["topic"], "later");
    assert!(first["due"].as_str() > first["time"].as_str());
    let cancel = format!("delayed cancel {} --yes", first["id"].as_str().unwrap());
    stdout(node, &cancel);
    assert_fails(node, &cancel, "unknown, cancelled or already due");
}

fn check_errors(node: &Node) {
    for (line, error) in [
        ("stream show jobs", "no stream named `jobs`"),
        ("stream create plant -t a", "exists already"),
        ("stream create a/b -t a", "invalid name"),
        ("stream create a", "--topic"),
        ("stream read plant --from 9", "its next offset is 4"),
        ("stream read plant --from soon", "cannot read from \"soon\""),
        ("stream read plant -t #/a", "invalid topic filter"),
        ("queue update jobs --backoff 1y", "invalid backoff"),
        (
            "acl add allow --action subscribe --topic $stream/plant/a/#",
            "would never match",
        ),
        (
            "acl add allow --action subscribe --topic # --group queue:jobs",
            "would never match",
        ),
        ("delayed cancel 18446744073709551615", "not a message ID"),
    ] {
        assert_fails(node, line, error);
    }
    let mut worker = connect_v5(node.mqtt_address(), "narrow");
    worker.subscribe_to("$queue/jobs/jobs", QoS::AtLeastOnce);
    assert_fails(node, "queue update jobs -t other", "does not cover");
    let refused = mqtt(node, "sub -t $queue/jobs/a -E");
    assert_contains(&refused.stderr, "must cover all topics");
}

#[test]
fn declarations_are_applied_from_the_configuration_and_by_command() {
    let dir = tempfile::tempdir().unwrap();
    let configured = dir.path().join("configured.toml");
    let setting = format!("cluster.declarations={}", configured.display());
    fs::write(&configured, "[[queue]]").unwrap();
    let check = run(&["config", "check", "--set", &setting]);
    assert_contains(check.expect_failure(EXIT_CONFIG), "needs a `name`");
    fs::write(&configured, "[[queue]]\nname = 'a'\ntopics = ['a']").unwrap();
    let node = Node::start_serving(dir.path(), "solo", vec![setting]);
    let total = |kind: &str| query(&node, &format!("{kind} list"))["total"].take();
    wait_for_value("the queues", json!(1), || total("queue"));
    fs::write(&configured, "[[queue]]\nname = 'b'\ntopics = ['b']").unwrap();
    wait_for_value("the queues", json!(2), || total("queue"));

    let mut text = String::new();
    for number in 0..1_000 {
        writeln!(
            text,
            "[[stream]]\nname = 's{number}'\ntopics = ['{number}']"
        )
        .unwrap();
    }
    let file = dir.path().join("streams.toml");
    let apply = format!("apply {}", file.display());
    for blank in ["", "\n"] {
        fs::write(&file, blank).unwrap();
        assert_fails(&node, &format!("{apply} --prune --yes"), "is empty");
    }
    assert_eq!(total("queue"), 2);
    fs::write(&file, format!("{text}max_age = 'never'")).unwrap();
    assert_fails(&node, &apply, "line 2998: invalid max_age");
    fs::write(&file, text).unwrap();
    assert_contains(
        &stdout(&node, &format!("{apply} --dry-run")),
        "create stream s7:",
    );
    mqtt(&node, "pub -q 1 a x").expect_success();
    let plan = query(&node, &format!("{apply} --prune --dry-run"));
    assert_eq!(plan["discards"]["messages"], 1);
    assert_fails(
        &node,
        &format!("{apply} --prune"),
        "queue `a` holds 1 message",
    );
    assert_eq!(total("stream"), 0);

    assert_contains(&stdout(&node, &apply), "made 1000 changes");
    mqtt(&node, "pub -q 1 999 x").expect_success();
    assert_eq!(offsets(&node, "s999"), [0]);
    assert_eq!(stdout(&node, &apply), "made 0 changes; 1000 unchanged\n");
    stdout(&node, &format!("{apply} --prune --yes"));
    assert_eq!(total("queue"), 0);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn new_core_undoes_nothing_with_outdated_declarations() {
    let queue =
        |name: &str, topic: &str| format!("[[queue]]\nname = '{name}'\ntopics = ['{topic}']\n");
    for (outdated, reverted) in [
        (queue("jobs", "old"), "queue `jobs`"),
        (queue("gone", "gone"), "queue `gone`"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let start = |name: &str, text: &str| {
            let path = dir.path().join(format!("{name}.declarations"));
            fs::write(&path, text).unwrap();
            let setting = format!("cluster.declarations={}", path.display());
            let settings = vec![setting, FAST_TIMING.to_owned()];
            let node = Node::new(dir.path(), name).with(settings).started();
            node.wait_for_log("applied the declarations file");
            node
        };
        let founder = start("core1", &(queue("jobs", "new") + &queue("gone", "gone")));
        stdout(&founder, "queue delete gone --yes");
        let current = stdout(&founder, "export");
        let joiner = start("core2", &outdated);
        let core = founder.core_address();
        let token = founder.create_core_token();
        let join = format!("node join --core {core} --token {token} --wipe --yes");
        stdout(&joiner, &join);

        wait_for_text(&["file_refused", reverted], || {
            Ok(founder.cli("cluster alarms --json").stdout)
        });
        assert_eq!(stdout(&founder, "export"), current);

        let path = dir.path().join("core2.declarations");
        fs::write(path, queue("jobs", "edited")).unwrap();
        wait_for_text(&["edited"], || Ok(founder.cli("export").stdout));
    }
}

#[test]
fn established_core_applies_its_first_declarations() {
    let dir = tempfile::tempdir().unwrap();
    let start = |name| Node::new(dir.path(), name).with([FAST_TIMING]).started();
    let mut cluster = Cluster::new(vec![start("core1")]);
    cluster.add(start("core2"));
    let path = dir.path().join("declarations.toml");
    let declare = |topic: &str| {
        let text = format!("[[queue]]\nname = 'jobs'\ntopics = ['{topic}']\n");
        fs::write(&path, format!("discard_messages = true\n{text}")).unwrap();
    };
    let core = &mut cluster.cores[0];
    declare("before");
    stdout(core, &format!("apply {}", path.display()));
    let record = core.dir.join("applied-declarations.cluster");
    wait_for_value("the record", true, || record.exists());

    core.kill();
    declare("edited");
    let setting = format!("cluster.declarations={}", path.display());
    core.settings.push(setting);
    core.start_as_member();
    wait_for_text(&["edited"], || Ok(core.cli("export").stdout));
}

#[test]
fn queue_asks_before_it_gets_a_topic_that_its_consumer_is_denied() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "single", Vec::new());
    for line in [
        "queue create jobs -t jobs/a",
        "acl add allow --action subscribe --topic $queue/jobs",
        "acl add allow --action subscribe --topic jobs/#",
    ] {
        stdout(&node, line);
    }
    let mut worker = connect_v5(node.mqtt_address(), "worker");
    worker.subscribe_to("$queue/jobs/#", QoS::AtLeastOnce);
    stdout(&node, "queue update jobs -t jobs/a -t jobs/b");
    let widening = "queue update jobs -t jobs/a -t secret";
    assert_fails(&node, widening, "\"worker\" may not subscribe");
    worker.expect_nothing_pending();
}

#[test]
fn queue_warns_of_jobs_on_a_removed_topic() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "single", Vec::new());
    stdout(&node, "queue create jobs -t old/a");
    mqtt(&node, "pub -q 1 old/a x").expect_success();
    wait_for_value("the jobs", json!(1), || {
        query(&node, "queue show jobs")["stats"]["messages"].take()
    });
    let widened = node.cli("queue update jobs -t old/#");
    widened.expect_success();
    assert!(!widened.stderr.contains("remain"), "{}", widened.stderr);
    let narrowed = node.cli("queue update jobs -t new/#");
    narrowed.expect_success();
    assert_contains(&narrowed.stderr, "jobs on old/# remain");
}

#[test]
fn queue_counts_a_denied_consumer_separately() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "single", Vec::new());
    stdout(&node, "queue create jobs -t jobs/a");
    stdout(
        &node,
        "acl add allow --action subscribe --topic $queue/jobs",
    );
    stdout(&node, "acl add allow --action subscribe --topic jobs/#");
    let mut worker = resume(node.mqtt_address(), "worker");
    worker.subscribe_to("$queue/jobs/#", QoS::AtLeastOnce);
    stdout(&node, "acl remove 2 --yes");
    worker.expect_closed();
    let _worker = resume(node.mqtt_address(), "worker");
    wait_for_text(&["0 connected, and 1 that the ACL rules deny"], || {
        Ok(node.cli("queue show jobs").stdout)
    });
}

#[test]
fn queue_asks_before_it_gets_a_topic_that_an_unloaded_consumer_is_denied() {
    let dir = tempfile::tempdir().unwrap();
    let settings = vec!["mqtt.max_offline_sessions=0".to_owned()];
    let node = Node::start_serving(dir.path(), "single", settings);
    for line in [
        "queue create jobs -t jobs/a",
        "acl add allow --action subscribe --topic $queue/jobs",
        "acl add allow --action subscribe --topic jobs/#",
    ] {
        stdout(&node, line);
    }
    let mut worker = resume(node.mqtt_address(), "worker");
    worker.subscribe_to("$queue/jobs/#", QoS::AtLeastOnce);
    worker.disconnect();
    wait_for_text(&["no node reported its session"], || {
        Ok(node.cli("client show worker --json").stdout)
    });
    stdout(&node, "queue update jobs -t jobs/a -t jobs/b");
    let widening = "queue update jobs -t jobs/a -t secret";
    assert_fails(&node, widening, "\"worker\" may not subscribe");
}
