//! A node that has imported a generated password file and ACL file must behave like a mosquitto
//! broker that reads them: the same logins succeed, and the same messages arrive.
//!
//! The names contain no `/` and do not start with `$`. Such names get nothing from patterns here,
//! which is a deliberate difference.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use quorate_checkers::rng::Rng;
use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::packet::{Connect, Packet, Publish, SubscriptionOptions};
use quorate_mqtt::version::Version;

use crate::support::client::{Client, message};
use crate::support::mosquitto::Mosquitto;
use crate::support::node::Node;

const ROUNDS: u64 = 10;
const USERS: [&str; 5] = ["alice", "bob", "carol c", "dave+", "e#"];
/// Client IDs and their users.
const CLIENTS: [(&str, Option<&str>); 10] = [
    ("c1", Some("alice")),
    ("+", Some("alice")),
    ("c2", Some("bob")),
    ("#", Some("bob")),
    ("c3", Some("carol c")),
    ("c4", Some("dave+")),
    ("c5", Some("e#")),
    ("c6", None),
    ("alice", None),
    ("c+", None),
];
/// The levels of topics, each with the form that it may take in a pattern.
const LEVELS: [(&str, &str); 9] = [
    ("a", "a"),
    ("", ""),
    ("alice", "%u"),
    ("carol c", "%u"),
    ("c1", "%c"),
    ("c6", "%c"),
    ("dev-c2", "dev-%c"),
    ("%u", "%u"),
    ("${username}", "${username}"),
];
/// Every client may use this topic. A generated denial cannot match it, because of the `$`.
const BARRIER: &str = "$barrier";

struct Scenario {
    acl: String,
    topics: Vec<String>,
    actors: Vec<Actor>,
}

/// What one client does.
#[derive(Debug)]
struct Actor {
    id: &'static str,
    user: Option<&'static str>,
    version: Version,
    /// Subscribed to before anything is published.
    live_filters: Vec<String>,
    /// Subscribed to afterwards, in a new session.
    late_filters: Vec<String>,
    /// The client publishes to all topics, and sets RETAIN on these.
    retained_topics: Vec<String>,
}

/// An observation. `client` and `sender` are client IDs.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Login {
        user: &'static str,
        password: String,
        is_accepted: bool,
    },
    /// Visible only in MQTT 5.
    PublishRefused { client: &'static str, topic: String },
    Delivery {
        client: &'static str,
        topic: String,
        sender: String,
        is_retained: bool,
    },
}

struct Session {
    id: &'static str,
    client: Client,
    barriers: usize,
    events: Vec<Event>,
}

fn password_of(user: &str) -> String {
    format!("password of {user}")
}

fn generate_topic(rng: &mut Rng) -> String {
    let count = rng.between(1, 3);
    let mut levels: Vec<&str> = (0..count).map(|_| rng.pick(&LEVELS).0).collect();
    if levels == [""] || rng.percent(15) {
        levels[0] = *rng.pick(&["$data", "$data", "$SYS"]);
    }
    levels.join("/")
}

/// Returns whether mosquitto is a valid reference for a retained message on `topic`.
///
/// mosquitto 2.0.11 does not send the retained message of `$data` to a subscriber of `$data/#`
/// unless one is retained below it, although `#` also matches the parent level (MQTT 4.7.1.2).
fn can_compare_retained(topic: &str) -> bool {
    !topic.starts_with('$') || topic.contains('/')
}

/// Generalises one of `topics`, so that most filters match something.
fn generate_filter(rng: &mut Rng, topics: &[String], is_pattern: bool) -> String {
    let mut levels: Vec<&str> = rng.pick(topics).split('/').collect();
    for level in &mut levels {
        if rng.percent(30) {
            *level = "+";
        } else if is_pattern && rng.percent(70) {
            let known = LEVELS.iter().find(|known| known.0 == *level);
            *level = known.map_or(*level, |known| known.1);
        }
    }
    if rng.percent(50) {
        levels.truncate(rng.between(0, levels.len() as u64) as usize);
        levels.push("#");
    }
    levels.join("/")
}

fn generate_acl(rng: &mut Rng, topics: &[String]) -> String {
    // The anonymous section, one for each user, and two that repeat a user.
    let mut sections = vec![None];
    sections.extend(USERS.map(Some));
    sections.extend([Some(*rng.pick(&USERS)), Some(*rng.pick(&USERS))]);
    rng.shuffle(&mut sections[1..]);
    let mut lines = vec!["# generated".to_owned(), "topic $share/g/#".to_owned()];
    for user in sections {
        lines.extend(user.map(|user| format!("\nuser {user}")));
        lines.push(format!("topic {BARRIER}"));
        for _ in 0..rng.between(0, 5) {
            let keyword = *rng.pick(&["topic", "topic", "pattern"]);
            let filter = generate_filter(rng, topics, keyword == "pattern");
            let access = match *rng.pick(&["read", "write", "readwrite", "", "deny"]) {
                "" if filter.contains(' ') => "readwrite",
                access => access,
            };
            lines.push(format!("{keyword} {access} {filter}"));
        }
    }
    lines.join("\n") + "\n"
}

impl Scenario {
    fn generate(rng: &mut Rng) -> Self {
        let topics: BTreeSet<String> = (0..40).map(|_| generate_topic(rng)).collect();
        let topics = Vec::from_iter(topics);
        let filters = |rng: &mut Rng| -> Vec<String> {
            (0..4)
                .map(|_| generate_filter(rng, &topics, false))
                .collect()
        };
        let actors = CLIENTS.map(|(id, user)| Actor {
            id,
            user,
            version: *rng.pick(&[Version::V3_1_1, Version::V5]),
            live_filters: filters(rng),
            late_filters: filters(rng),
            retained_topics: topics
                .iter()
                .filter(|topic| rng.percent(25) && can_compare_retained(topic))
                .cloned()
                .collect(),
        });
        Self {
            acl: generate_acl(rng, &topics),
            topics,
            actors: actors.into(),
        }
    }

    /// Runs one operation at a time, so that the result does not depend on timing.
    fn run(&self, address: SocketAddr) -> BTreeSet<Event> {
        let mut sessions = Vec::new();
        for actor in &self.actors {
            sessions.push(Session::start(address, actor, &actor.live_filters));
        }
        // A sender's barrier follows all of its messages.
        for (actor, session) in self.actors.iter().zip(&mut sessions) {
            for topic in &self.topics {
                session.publish(topic, actor.retained_topics.contains(topic));
            }
            session.publish(BARRIER, true);
        }
        let mut events = BTreeSet::new();
        for session in sessions {
            events.extend(session.finish(self.actors.len()));
        }
        // The retained barrier follows the retained messages of the earlier subscriptions.
        for actor in &self.actors {
            events.extend(Session::start(address, actor, &actor.late_filters).finish(1));
        }
        // Ignore the statistics that a broker publishes under `$SYS`.
        events.retain(|event| match event {
            Event::Delivery { topic, .. } => self.topics.contains(topic),
            _ => true,
        });

        for (user, owner) in [
            ("alice", "alice"),
            ("alice", "bob"),
            ("bob", "e#"),
            ("eve", "eve"),
        ] {
            let password = password_of(owner);
            let code = Client::open(address, Version::V5).try_connect(&Connect {
                user_name: Some(user),
                password: Some(password.as_bytes()),
                ..Connect::new(Version::V5, &format!("{user}-{owner}"))
            });
            events.insert(Event::Login {
                user,
                password,
                is_accepted: code == 0,
            });
        }
        events
    }

    /// The number of distinct live deliveries if everything were allowed.
    fn unrestricted_deliveries(&self) -> usize {
        let mut count = 0;
        for topic in &self.topics {
            let topic = TopicName::new(topic.as_str()).unwrap();
            let matches =
                |filter: &String| TopicFilter::new(filter.as_str()).unwrap().matches(&topic);
            let subscribers = self
                .actors
                .iter()
                .filter(|actor| actor.live_filters.iter().any(matches));
            count += subscribers.count() * self.actors.len();
        }
        count
    }
}

impl Session {
    /// Logs in, which must succeed, and subscribes to `filters` and then to the barrier.
    fn start(address: SocketAddr, actor: &Actor, filters: &[String]) -> Self {
        let password = actor.user.map(password_of);
        let mut client = Client::open(address, actor.version);
        client.connect(&Connect {
            user_name: actor.user,
            password: password.as_deref().map(str::as_bytes),
            keep_alive_s: 600,
            ..Connect::new(actor.version, actor.id)
        });
        let mut session = Self {
            id: actor.id,
            client,
            barriers: 0,
            events: Vec::new(),
        };
        // The reason codes differ: mosquitto also grants subscriptions that can receive nothing.
        let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
        for filter in filters.iter().map(String::as_str).chain([BARRIER]) {
            session.client.send_subscribe(1, &[(filter, options)]);
            session.await_response();
        }
        session
    }

    fn publish(&mut self, topic: &str, retain: bool) {
        self.client.send_publish(&Publish {
            retain,
            ..message(topic, QoS::AtLeastOnce, self.id.as_bytes())
        });
        if self.await_response() {
            let client = self.id;
            let topic = topic.to_owned();
            self.events.push(Event::PublishRefused { client, topic });
        }
    }

    /// Waits for `barriers` barrier messages, then disconnects.
    fn finish(mut self, barriers: usize) -> Vec<Event> {
        while self.barriers < barriers {
            assert_eq!(self.receive(), None, "expected a PUBLISH");
        }
        self.client.send(&Packet::PingReq);
        self.await_response();
        self.client.disconnect();
        self.events
    }

    /// Returns whether the response is a PUBACK with an error.
    fn await_response(&mut self) -> bool {
        loop {
            if let Some(is_refusal) = self.receive() {
                return is_refusal;
            }
        }
    }

    /// Records a delivery, or returns whether the next response is a PUBACK with an error.
    fn receive(&mut self) -> Option<bool> {
        let received = self.client.receive();
        match received.packet() {
            Packet::Publish(publish) if publish.topic == BARRIER => self.barriers += 1,
            Packet::Publish(publish) => self.events.push(Event::Delivery {
                client: self.id,
                topic: publish.topic.to_owned(),
                sender: String::from_utf8_lossy(publish.payload).into_owned(),
                is_retained: publish.retain,
            }),
            Packet::PubAck(ack) => return Some(ack.reason.is_error()),
            Packet::SubAck(_) | Packet::PingResp => return Some(false),
            other => panic!("{} received {other:?}", self.id),
        }
        None
    }
}

fn write_password_file(path: &Path, rng: &mut Rng) {
    let mut algorithms = ["sha512", "sha512-pbkdf2"];
    rng.shuffle(&mut algorithms);
    fs::write(path, "").unwrap();
    for (user, algorithm) in USERS.into_iter().zip(algorithms.into_iter().cycle()) {
        let status = Command::new("mosquitto_passwd")
            .args(["-H", algorithm, "-b"])
            .arg(path)
            .args([user, &password_of(user)])
            .status();
        assert!(status.expect("mosquitto should be installed").success());
    }
}

/// Runs `scenario` on both brokers, and returns the events, which must be the same.
fn compare(scenario: &Scenario, rng: &mut Rng) -> BTreeSet<Event> {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    write_password_file(&dir.join("user"), rng);
    fs::write(dir.join("acl"), &scenario.acl).unwrap();
    // Started as root, mosquitto would change to a user that cannot read the files.
    let options = [
        "password_file user",
        "acl_file acl",
        "user root",
        "set_tcp_nodelay true",
    ];
    let mosquitto = Mosquitto::start(dir, &options);
    let expected = scenario.run(mosquitto.address);

    let node = Node::start_serving(dir, "node", vec!["auth.allow_anonymous=true".to_owned()]);
    for kind in ["user", "acl"] {
        let file = dir.join(kind);
        let arguments = [
            kind,
            "import",
            "--format",
            "mosquitto",
            file.to_str().unwrap(),
        ];
        node.run_cli(&arguments).expect_success();
    }
    let actual = scenario.run(node.mqtt_address());
    assert!(
        actual == expected,
        "only with mosquitto: {:#?}\nonly with Quorate: {:#?}\n{}\n{:#?}",
        Vec::from_iter(expected.difference(&actual).take(10)),
        Vec::from_iter(actual.difference(&expected).take(10)),
        scenario.acl,
        scenario.actors,
    );
    actual
}

#[test]
#[ignore = "needs the mosquitto broker"]
fn imported_files_give_the_same_logins_and_deliveries() {
    let seed: u64 = env::var("CI_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut unrestricted = 0;
    let mut live = 0;
    let mut retained = 0;
    for round in 0..ROUNDS {
        println!("CI_SEED={seed}, round {round}");
        let mut rng = Rng::derive(seed, &[round]);
        let scenario = Scenario::generate(&mut rng);
        unrestricted += scenario.unrestricted_deliveries();
        for event in compare(&scenario, &mut rng) {
            if let Event::Delivery { is_retained, .. } = event {
                live += usize::from(!is_retained);
                retained += usize::from(is_retained);
            }
        }
    }
    println!("delivered {live} of {unrestricted} live messages, and {retained} retained ones");
    assert!(live > 0 && retained > 0, "the rules allowed too little");
    assert!(live < unrestricted, "the rules denied nothing");
}
