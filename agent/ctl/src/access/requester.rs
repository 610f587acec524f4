//! Who runs this command, for the list of events.

use nix::unistd::{Uid, User, gethostname};

/// `user@host`, followed by the job of which the request is a part. Under `sudo`, the user is the one who called it.
pub fn requester(job: Option<&str>) -> String {
    let uid = Uid::current();
    let caller = std::env::var("SUDO_USER").ok();
    let own = || Some(User::from_uid(uid).ok()??.name);
    let user = caller.filter(|name| !name.is_empty()).or_else(own);
    let user = user.unwrap_or_else(|| uid.to_string());
    let host = gethostname().unwrap_or_default();
    let job = job.map(|job| format!(" ({job})")).unwrap_or_default();
    format!("{user}@{}{job}", host.to_string_lossy())
}
