//! The worker thread that verifies passwords one at a time, keeping slow key derivation off the
//! broker's event-loop threads.
//!
//! Having a single thread also limits brute-force attacks: however many connections an attacker
//! opens, guesses run at the speed of one CPU, and each wrong guess costs a connection.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use quorate_mqtt::time::MonotonicTime;

use super::password_queue::PasswordQueue;
use super::users::Users;

/// Starts the thread, which exits when the queue is closed.
pub(super) fn spawn(
    queue: Arc<PasswordQueue>,
    users: Arc<Users>,
    now: impl Fn() -> MonotonicTime + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let builder = std::thread::Builder::new().name("passwords".to_owned());
    builder.spawn(move || run(&queue, &users, now))
}

fn run(queue: &PasswordQueue, users: &Users, now: impl Fn() -> MonotonicTime) {
    while let Some(job) = queue.pop() {
        // The client's connection attempt has timed out, so the result would be discarded.
        if job.deadline <= now() {
            continue;
        }
        // `users` can be reloaded, so take the latest version. The result is the user's name, or
        // `None` if the user is unknown or the password is wrong.
        let user = users.current().verify_password(&job.name, &job.password);
        (job.callback)(user);
    }
}
