//! Fuzzes the parsers of user and ACL files. They must not panic, and an error must name a line of
//! the input.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_auth::import::{
    EmqxHashing, access_file, emqx_rules, emqx_users, mosquitto_rules, mosquitto_users,
};

/// Text before and after the input, which takes it past the outer syntax of each format.
const FRAMES: [(&str, &str); 12] = [
    ("", ""),
    ("name:$7$", ""),
    ("pattern read ", ""),
    ("user_id,password_hash,salt\n", ""),
    ("[{\"user_id\": \"a\", \"password_hash\": ", "}]"),
    ("{allow, {'and', [", "]}, all, all}."),
    ("{allow, {user, {re, \"", "\"}}, all, all}."),
    ("{allow, all, {all, [", "]}, all}."),
    ("{deny, all, all, [", "]}."),
    ("[[user]]\nname = 'a'\npassword_hash = '", "'"),
    (
        "[[rule]]\npermission = 'deny'\naction = 'all'\ntopic = ",
        "",
    ),
    (
        "[[rule]]\npermission = 'deny'\naction = 'all'\ntopic = 'a'\n",
        "",
    ),
];

fuzz_target!(|input: (u8, u8, &str)| {
    let (frame, algorithm, middle) = input;
    let (before, after) = FRAMES[usize::from(frame) % FRAMES.len()];
    let text = format!("{before}{middle}{after}");
    let hashing = match algorithm % 4 {
        0 => None,
        1 => Some(EmqxHashing::new("plain", Some("prefix"), None, None).unwrap()),
        2 => Some(EmqxHashing::new("md5", Some("suffix"), None, None).unwrap()),
        _ => Some(EmqxHashing::new("pbkdf2", None, Some("sha"), Some(1)).unwrap()),
    };
    let errors = [
        mosquitto_users(&text).err(),
        mosquitto_rules(&text).err(),
        emqx_users(&text, hashing).err(),
        emqx_rules(&text).err(),
        access_file(&text).err(),
    ];
    let lines = 1..=text.split('\n').count();
    for error in errors.into_iter().flatten() {
        assert!(lines.contains(&error.line), "{error}");
    }
});
