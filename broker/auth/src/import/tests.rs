use std::fmt::Debug;

use quorate_model::access::{NameMatcher, QosSet, Rule};

use super::{
    EmqxHashing, ImportError, ImportedSecret, ImportedUser, access_file, emqx_rules, emqx_users,
    mosquitto_rules, mosquitto_users, qos_level,
};
use crate::password;

/// Written by `mosquitto_passwd` 2.0.11 for the passwords `wonderland` and `builder`.
const SHA512: &str = "$6$swdDde8Inj6FGgX/$nWQHvo72PeGDyvtnkRWmhQNMLjkvEo/8rB3SFbETb4QRP/uxHZm0mqo\
    tJx7P2B+45d19lvjsNPQmNVzVzquilg==";
const PBKDF2: &str = "$7$101$pub2jmCHSCiFBWa3$hnoFlZEJZ+/a3wkIBBiqD8UFtIYRVoA3mCYGUft2TqyavJ8tkd7\
    c4wCVbmLx2cnRkoISYkRMsEIuBED6HQTIPA==";
/// The salt of the EMQX hashes, whose password is `secret`.
const SALT: &str = "e378187547bf2d6f0545a3f441aa4d8a";
const BCRYPT: &str = "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";
const HEADER: &str = "user_id,password_hash,salt,is_superuser";

fn accepts(user: &ImportedUser, candidate: &str) -> bool {
    match &user.secret {
        ImportedSecret::Hash(hash) => password::verify(hash, candidate.as_bytes()),
        ImportedSecret::Cleartext(text) => text == candidate,
    }
}

fn describe(rule: &Rule) -> String {
    let mut text = format!("{:?} {:?} {}", rule.permission, rule.action, rule.topic);
    for (field, matcher) in [("user", &rule.user), ("client", &rule.client)] {
        match matcher {
            NameMatcher::Any => {}
            NameMatcher::Absent => text += " anonymous",
            NameMatcher::Exact(name) => text += &format!(" {field}={name}"),
            NameMatcher::Regex(_) => text += &format!(" {field}~{}", matcher.text()),
        }
    }
    text.extend(rule.address.map(|range| format!(" from={range}")));
    if rule.qos != QosSet::ALL {
        let levels = (0..3).filter(|level| rule.qos.contains(qos_level(*level).unwrap()));
        text += &format!(" qos={:?}", levels.collect::<Vec<_>>());
    }
    text.extend(rule.retain.map(|flag| format!(" retain={flag}")));
    text
}

#[track_caller]
fn assert_rules(rules: Result<Vec<Rule>, ImportError>, expected: &[&str]) {
    let described: Vec<String> = rules.unwrap().iter().map(describe).collect();
    assert_eq!(described, expected);
}

/// The inputs use `hunter2` wherever a secret could stand.
#[track_caller]
fn assert_error<T: Debug>(result: Result<T, ImportError>, line: usize, part: &str) {
    let error = result.unwrap_err().to_string();
    let has_line = error.starts_with(&format!("line {line}: "));
    assert!(
        has_line && error.contains(part),
        "expected line {line} and {part:?}: {error}"
    );
    assert!(!error.contains("hunter2"), "{error}");
}

#[test]
fn mosquitto_hashes_keep_working() {
    let text = format!("\u{feff}# users\r\n\r\nalice:{SHA512}\r\n bob b : {PBKDF2} ");
    let users = mosquitto_users(&text).unwrap();
    let names: Vec<&str> = users.iter().map(|user| user.name.as_str()).collect();
    assert_eq!(names, ["alice", "bob b"]);
    assert!(accepts(&users[0], "wonderland") && !accepts(&users[0], "builder"));
    assert!(accepts(&users[1], "builder") && !accepts(&users[1], "wonderland"));
    assert!(users.iter().all(|user| !user.is_superuser));
}

#[test]
fn bad_mosquitto_user_is_reported_with_its_line() {
    for (line, part) in [
        ("bob:hunter2", "mosquitto_passwd -U"),
        ("bob:", "mosquitto_passwd -U"),
        ("hunter2", "NAME:HASH"),
        ("bob:$hunter2", ""),
        ("bob:$7$101$hunter2$hunter2", ""),
        (format!(":{PBKDF2}").as_str(), "must not be empty"),
        (
            format!("alice:{PBKDF2}").as_str(),
            "\"alice\" appears twice",
        ),
    ] {
        assert_error(
            mosquitto_users(&format!("alice:{SHA512}\n\n{line}\n")),
            3,
            part,
        );
    }
}

#[test]
fn mosquitto_rules_follow_its_precedence() {
    let lines = [
        "topic read public/#",
        "user alice",
        "topic a/#",
        "pattern write %u/dev-%c",
        "user bob b",
        "topic  write  with two  spaces ",
        "pattern deny a/%c",
        "user alice",
        "topic deny a/b",
    ];
    let expected = [
        "Deny All a/b user=alice",
        "Allow Subscribe public/# anonymous",
        "Allow All a/# user=alice",
        "Allow Publish with two  spaces user=bob b",
        "Deny All a/${clientid}",
        "Allow Publish ${username}/dev-${clientid}",
    ];
    assert_rules(mosquitto_rules(&lines.join("\r\n")), &expected);
}

#[test]
fn names_with_wildcards_get_nothing_from_any_pattern() {
    let user = "Deny All (any) user~[+#]";
    let client = "Deny All (any) client~[+#]";
    assert_rules(
        mosquitto_rules("pattern %u"),
        &[client, "Allow All ${username}"],
    );
    assert_rules(
        mosquitto_rules("pattern %c"),
        &[user, "Allow All ${clientid}"],
    );
    assert_rules(
        mosquitto_rules("pattern a\npattern b\ntopic c"),
        &[
            "Allow All c anonymous",
            user,
            client,
            "Allow All a",
            "Allow All b",
        ],
    );
}

#[test]
fn mosquitto_topic_lines_have_no_placeholders() {
    let expected = [
        "Allow All %u/${$}{username} anonymous",
        "Allow All read anonymous",
    ];
    assert_rules(
        mosquitto_rules("topic %u/${username}\ntopic read"),
        &expected,
    );
}

#[test]
fn mosquitto_file_without_effective_lines_has_no_rules() {
    for text in [
        "",
        "# none\nuser alice\n",
        "topic read $share/g/#\npattern $share/g/%u",
    ] {
        assert_rules(mosquitto_rules(text), &[]);
    }
}

#[test]
fn bad_mosquitto_rule_is_reported_with_its_line() {
    for (line, part) in [
        ("topic", "must not be empty"),
        ("user", "must not be empty"),
        ("topic a b", "contains spaces"),
        ("pattern read a/#/b", "last level"),
        ("alice:hunter2", "expected `user`"),
    ] {
        assert_error(mosquitto_rules(&format!("# acl\ntopic a\n{line}")), 3, part);
    }
}

#[test]
fn emqx_hashes_keep_working() {
    let simple = |name, position| Some(EmqxHashing::new(name, Some(position), None, None).unwrap());
    let pbkdf2 = |mac| Some(EmqxHashing::new("pbkdf2", None, Some(mac), Some(10)).unwrap());
    let sha512 = "f120865cf9ef6042f4193fbaa31f6b32b9c7c8ef5d13c502f931c8800e1f4a87\
        477e6085830275ceff98499dd67099eecb8032c52c5ee9d43dc578e45a21f83d";
    let sha256 = "b4b550cee5a5f37c8f2c13db5b35305e567d43aab8e311c7c323462e249193b6";
    let derived = "a7918f596560d33c9d2771fb1123c24a675165662f67809eb2ef82d7d3dfb9e2";
    for (hashing, hash) in [
        (simple("plain", "disable"), "secret"),
        (simple("plain", "prefix"), format!("{SALT}secret").as_str()),
        (simple("plain", "suffix"), format!("secret{SALT}").as_str()),
        (simple("md5", "disable"), "5EBE2294ECD0E0F08EAB7690D2A6EE69"),
        (
            simple("sha", "prefix"),
            "6a6f2205f10fb0586b5ea14854c514f4605a88d6",
        ),
        (simple("sha256", "suffix"), sha256),
        (simple("sha512", "prefix"), sha512),
        (pbkdf2("sha"), "8e993ecf9f8d9d6101f7faa78dadb1052c38657f"),
        (pbkdf2("sha256"), derived),
        (simple("bcrypt", "disable"), BCRYPT),
        (None, BCRYPT),
    ] {
        let csv = format!("{HEADER}\nalice,{hash},{SALT},true\n");
        let fields = format!(r#""password_hash": "{hash}", "salt": "{SALT}""#);
        let json = format!(r#"[{{"user_id": "alice", {fields}, "is_superuser": true}}]"#);
        let users = emqx_users(&csv, hashing).unwrap();
        assert_eq!(emqx_users(&json, hashing).unwrap(), users);
        assert!(accepts(&users[0], "secret"), "{hashing:?}");
        assert!(!accepts(&users[0], "wrong") && users[0].is_superuser);
    }
}

#[test]
fn emqx_cleartext_needs_no_algorithm_and_is_redacted() {
    let text = "\u{feff}password, user_id\r\n\r\n\"hunter2,\"\"\",alice\r\nb,bob";
    let users = emqx_users(text, None).unwrap();
    assert!(accepts(&users[0], "hunter2,\"") && accepts(&users[1], "b"));
    assert!(!users[0].is_superuser && !format!("{users:?}").contains("hunter2"));
    for empty in ["", HEADER, " [ ] "] {
        assert!(emqx_users(empty, None).unwrap().is_empty());
    }
}

#[test]
fn emqx_csv_keeps_spaces_only_within_quotes() {
    let text = "user_id, password\r\na,\" p\"\"w \"\r\n  \r\nb , pw \r\n";
    let users = emqx_users(text, None).unwrap();
    assert!(accepts(&users[0], " p\"w "));
    assert!(accepts(&users[1], "pw"));
    assert_eq!(users[1].name.as_str(), "b");
}

#[test]
fn incomplete_emqx_hashing_names_the_flag() {
    for (result, flag) in [
        (EmqxHashing::new("md4", None, None, None), "--algorithm"),
        (
            EmqxHashing::new("md5", Some("left"), None, None),
            "--salt-position",
        ),
        (EmqxHashing::new("md5", None, None, Some(2)), "--iterations"),
        (
            EmqxHashing::new("pbkdf2", None, Some("md4"), Some(2)),
            "--mac",
        ),
        (
            EmqxHashing::new("pbkdf2", None, Some("sha"), None),
            "--iterations",
        ),
    ] {
        assert!(result.unwrap_err().contains(flag), "{flag}");
    }
}

#[test]
fn bad_emqx_csv_is_reported_with_its_line() {
    let sha256 = EmqxHashing::new("sha256", None, None, None).ok();
    for (row, hashing, part) in [
        ("a,hunter2,,false", None, "--algorithm"),
        ("a,hunter2,,false", sha256, "not hexadecimal"),
        ("a,abcd,,false", sha256, "--algorithm"),
        ("a,abcd,hunter2,false", sha256, "--salt-position"),
        ("a,abcd,,hunter2", sha256, "is_superuser"),
        ("a,,,false", sha256, "1 to 1024 bytes"),
        ("a,hunter2", sha256, "expected 4 fields"),
        ("a,\"hunter2,,false\nb,c,,false", sha256, "close its quote"),
    ] {
        for end in ["\n", "\r\n"] {
            assert_error(emqx_users(&[HEADER, "", row].join(end), hashing), 3, part);
        }
    }
    for header in ["alice,hunter2", "password", "user_id,password,password"] {
        assert_error(emqx_users(header, None), 1, "expected a header");
    }
}

#[test]
fn bad_emqx_json_is_reported_with_its_line() {
    for (rest, line, part) in [
        (
            r#"{"user_id": "a", "password": "hunter2"}]"#,
            3,
            "appears twice",
        ),
        (
            r#"{"user_id": "b", "password": ["hunter2"]}]"#,
            3,
            "must be a string",
        ),
        (r#"{"user_id": "b", "hunter2": ""}]"#, 3, "unknown field"),
        (
            r#"{"password": "hunter2", "password_hash": "hunter2"}]"#,
            3,
            "both",
        ),
        (r#""hunter2"]"#, 3, "expected an object"),
        ("{\n\"password\": hunter2}]", 4, "invalid JSON"),
        (
            "{\"user_id\": \"b\", \"password\": \"b\"}\n{",
            4,
            "expected `,`",
        ),
        (
            "{\"user_id\": \"b\", \"password\": \"b\"}]\n[]",
            4,
            "after the array",
        ),
        ("", 3, "closing `]`"),
    ] {
        let text = format!("[\n{{\"user_id\": \"a\", \"password\": \"a\"}},\n{rest}");
        assert_error(emqx_users(&text, None), line, part);
    }
}

#[test]
fn emqx_default_rules_are_translated() {
    let text = r##"
        %% The rules that EMQX 5 starts with.
        {allow, {username, {re, "^dashboard$"}}, subscribe, ["$SYS/#"]}.
        {allow, {ipaddr, "127.0.0.1"}, all, ["$SYS/#", "#"]}.
        {deny, all, subscribe, ["$SYS/#", {eq, "#"}, {eq, "+/#"}]}.
        {allow, all}. % no line end"##;
    let expected = [
        "Allow Subscribe $SYS/# user~^dashboard$",
        "Allow All $SYS/# from=127.0.0.1/32",
        "Allow All # from=127.0.0.1/32",
        "Deny Subscribe $SYS/#",
        "Deny Subscribe eq #",
        "Deny Subscribe eq +/#",
        "Allow All (any)",
    ];
    assert_rules(emqx_rules(text), &expected);
}

#[test]
fn emqx_alternatives_and_options_are_expanded() {
    let text = r##"
        {allow, {'and', [{'or', [{user, "a"}, {client, <<"b">>}]},
                         {ipaddrs, ["10.0.0.0/8", "::1"]}]}, publish, ["${clientid}"]}.
        {deny, all, {publish, [{qos, 0}, {qos, [2]}, {retain, true}]}, ["eq a/+"]}.
        {deny, all, {subscribe, {qos, 1}}, [{eq, "${username}"}]}.
        {allow, {'or', []}, all, all}.
        {'deny', {clientid, <<"é"/utf8>>}, all, ["#", "\x41\x{e9}\101\s\"\\%"]}."##;
    let expected = [
        "Allow Publish ${clientid} user=a from=10.0.0.0/8",
        "Allow Publish ${clientid} client=b from=10.0.0.0/8",
        "Allow Publish ${clientid} user=a from=::1/128",
        "Allow Publish ${clientid} client=b from=::1/128",
        "Deny Publish eq a/+ qos=[0, 2] retain=true",
        "Deny Subscribe ${$}{username} qos=[1]",
        "Deny All (any) client=é",
        "Deny All AéA \"\\% client=é",
    ];
    assert_rules(emqx_rules(text), &expected);
}

#[test]
fn emqx_retain_all_is_no_condition() {
    let text = r#"{allow, all, {publish, [{qos, 0}, {retain, all}]}, ["a"]}."#;
    assert_rules(emqx_rules(text), &["Allow Publish a qos=[0]"]);
    let twice = "{deny, all, {publish, [{retain, all}, {retain, true}]}, all}.";
    assert_error(emqx_rules(twice), 1, "{retain,");
}

#[test]
fn unsupported_emqx_rule_is_reported_with_its_line() {
    let explosive = format!(
        "{{allow, {{'and', [{}all]}}}}.",
        "{'or', [all, all]}, ".repeat(64)
    );
    for (rule, part) in [
        (
            "{allow, {security_profile, legacy}}.",
            "replace the condition with `all`",
        ),
        (
            r#"{deny, {client_attr, "a", "b"}, all, all}."#,
            "unsupported condition",
        ),
        (
            r#"{allow, {'and', [{user, "a"}, {user, "b"}]}, all, all}."#,
            "only one",
        ),
        (
            r#"{deny, {user, {re, "(?=a)"}}, all, all}."#,
            "regular expression",
        ),
        (
            r#"{deny, {ipaddr, "host"}, all, all}."#,
            "not an IP address",
        ),
        (r#"{deny, all, all, ["a/%c"]}."#, "${clientid}"),
        (
            r#"{deny, all, all, ["${cert_common_name}"]}."#,
            "unknown placeholder",
        ),
        (r#"{deny, all, all, ["$share/g/a"]}."#, "$share"),
        ("{deny, all, pubsub, all}.", "the action must be"),
        ("{deny, all, {all, [{qos, 3}]}, all}.", "{qos,"),
        ("{deny, all, {all, [{qos, []}]}, all}.", "{qos,"),
        ("{deny, all, all}.", "expected `{allow"),
        ("{deny, all}\n{deny, all}.", "expected `.`"),
        ("{deny all}.", "expected `,` or `}`"),
        ("{deny, all,}.", "expected a tuple"),
        ("{deny, {user, \"a}}.\n\"", "closing quote"),
        (r#"{deny, {user, "\x{d800}"}}."#, "escape"),
        (r#"{deny, {user, <<"é">>}}."#, "/utf8"),
        ("[".repeat(100_000).as_str(), "nested too deeply"),
        (explosive.as_str(), "too many rules"),
    ] {
        assert_error(emqx_rules(&format!("{{deny,\nall}}.\n{rule}")), 3, part);
    }
}

#[test]
fn access_file_declares_users_and_rules() {
    let text = format!(
        r#"
        [[user]]
        name = "alice"
        password_hash = "{SHA512}"
        superuser = true

        [[rule]]
        permission = "allow"
        action = "publish"
        topic = ["a/${{username}}", "b"]
        user = "bob"
        client = "c"
        address = "10.0.0.0/8"
        qos = [0, 1]
        retain = false

        [[user]]
        name = "bob"
        password = "builder"

        [[rule]]
        permission = "deny"
        action = "subscribe"
        topic = "eq #"
        qos = 2
        group = "ingest"
        priority = -1_000
        "#
    );
    let file = access_file(&text).unwrap();
    assert!(accepts(&file.users[0], "wonderland") && file.users[0].is_superuser);
    assert!(accepts(&file.users[1], "builder") && !file.users[1].is_superuser);
    let (priorities, rules): (Vec<i32>, Vec<Rule>) = file.rules.into_iter().unzip();
    assert_eq!(priorities, [0, 0, -1000]);
    assert_eq!(rules[2].group.as_deref(), Some("ingest"));
    let expected = [
        "Allow Publish a/${username} user=bob client=c from=10.0.0.0/8 qos=[0, 1] retain=false",
        "Allow Publish b user=bob client=c from=10.0.0.0/8 qos=[0, 1] retain=false",
        "Deny Subscribe eq # qos=[2]",
    ];
    assert_rules(Ok(rules), &expected);
    assert!(access_file("").unwrap().users.is_empty());
}

#[test]
fn bad_access_file_is_reported_with_its_line() {
    let user = "[[user]]\nname = 'a'\n";
    let rule = "[[rule]]\npermission = 'allow'\naction = 'subscribe'\n";
    for (start, rest, line, part) in [
        ("\n", "[[users]]", 2, "unknown key `users`"),
        ("\n", "user = ['a:hunter2']", 2, "expected `[[user]]`"),
        (rule, "anonymous = false", 4, "can only be true"),
        (rule, "user = 'a'\nanonymous = true", 5, "only one of"),
        (rule, "topic = 'a'\nany_topic = true", 5, "only one of"),
        (user, "password = hunter2", 3, ""),
        (
            user,
            "password = ['hunter2']",
            3,
            "expected a quoted string",
        ),
        (user, "password_hash = 'hunter2'", 3, "`password_hash`"),
        (user, "password = ''", 3, "1 to 1024 bytes"),
        (user, "password = 'file:///hunter2'", 3, "from a file"),
        (
            user,
            "password = 'a'\nsuperuser = 'hunter2'",
            4,
            "true or false",
        ),
        (
            user,
            "password = 'a'\n[[user]]\nname = 'b'",
            4,
            "exactly one",
        ),
        (
            user,
            "password = 'a'\n[[user]]\nname = 'a'\npassword = 'b'",
            5,
            "twice",
        ),
        (rule, "", 1, "`topic` is missing"),
        (rule, "topic = []", 4, "must not be empty"),
        (rule, "topic = [\n'a',\n'#/b']", 6, "last level"),
        (
            rule,
            "topic = 'a'\nusername = 'a'",
            5,
            "unknown key `username`",
        ),
        (rule, "topic = 'a'\nqos = 3", 5, "0, 1, 2"),
        (rule, "topic = 'a'\nretain = true", 5, "only to publishing"),
        (rule, "topic = 'a'\ngroup = 'a/b'", 5, "$share/NAME/FILTER"),
        (rule, "topic = 'a'\npriority = 3000000000", 5, "32-bit"),
    ] {
        assert_error(access_file(&format!("{start}{rest}")), line, part);
    }
}

/// A parser that rescanned its input for each entry would take minutes.
#[test]
fn long_files_are_read_to_the_last_line() {
    const LINES: usize = 20_000;
    let file = |head: &str, line: &str| {
        let lines = (1..LINES).map(|index| line.replace('@', &index.to_string()) + "\n");
        format!("{head}\n{}!", lines.collect::<String>())
    };
    let rule = "{permission = 'deny', action = 'all', topic = 'a/@'},";
    let errors = [
        mosquitto_users(&file("", &format!("u@:{SHA512}"))).err(),
        mosquitto_rules(&file("", "topic a/@")).err(),
        emqx_users(&file("user_id,password", "u@,p"), None).err(),
        emqx_users(&file("[", r#"{"user_id": "u@", "password": "p"},"#), None).err(),
        emqx_rules(&file("", r#"{allow, {user, "u@"}, all, ["a"]}."#)).err(),
        access_file(&(file("rule = [", rule) + "]")).err(),
    ];
    assert_eq!(errors.map(|error| error.unwrap().line), [LINES + 1; 6]);
}

#[test]
fn oversized_emqx_json_user_is_refused_before_it_is_built() {
    let text = format!("[[{}0]]", r#"{"":0},"#.repeat(20_000));
    assert_error(emqx_users(&text, None), 1, "more than 64 KiB");
}

#[test]
fn oversized_emqx_csv_record_is_refused_before_it_is_built() {
    let text = format!("user_id,password\na,b\n{}", ",".repeat(1_100_000));
    assert_error(emqx_users(&text, None), 3, "too long");
}
