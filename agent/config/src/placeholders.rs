//! Passwords that everybody knows, because an example, a generated file or `--print` has them.

use crate::hidden::HIDDEN;
use crate::secret::Secret;
use crate::types::{AgentConfig, RestApiConfig, VerifyClient};

/// The placeholder for a value that the operator must fill in.
pub const FIXME: &str = "#FIXME";

/// The placeholder that this password is, if any. The examples number theirs: `CHANGE-ME-2`.
fn placeholder(password: &Secret) -> Option<&'static str> {
    let text = password.reveal().trim().to_uppercase();
    let marks = ["CHANGE-ME", FIXME];
    let found = marks.into_iter().find(|mark| text.starts_with(mark));
    found.or((text == HIDDEN).then_some(HIDDEN))
}

/// Says which passwords are placeholders; `None` if none is.
pub fn passwords(config: &AgentConfig) -> Option<String> {
    let (pg, rest) = (&config.postgresql, config.restapi.authentication.as_ref());
    let rewind = pg.rewind.as_ref().and_then(|user| user.password.as_ref());
    let passwords = [
        ("restapi.authentication", rest.map(|(_, password)| password)),
        ("etcd3", config.etcd.password.as_ref()),
        (
            "postgresql.authentication.superuser",
            pg.superuser.password.as_ref(),
        ),
        (
            "postgresql.authentication.replication",
            pg.replication.password.as_ref(),
        ),
        ("postgresql.authentication.rewind", rewind),
    ];
    let found = passwords
        .into_iter()
        .filter_map(|(key, password)| Some((key, placeholder(password?)?)));
    let (keys, mut marks): (Vec<&str>, Vec<&str>) = found.unzip();
    marks.sort_unstable();
    marks.dedup();
    (!keys.is_empty()).then(|| {
        format!(
            "the password of {} is still {} from the example, which everybody knows",
            keys.join(", "),
            marks.join(" or ")
        )
    })
}

/// Why no cluster may be created with these passwords.
pub fn refusal(config: &AgentConfig) -> Option<String> {
    passwords(config).map(|found| format!("{found}: choose your own, the same on all members"))
}

impl RestApiConfig {
    /// Whether protected routes need a client certificate, or a password that is neither empty nor a placeholder.
    pub fn identifies_callers(&self) -> bool {
        let is_secret =
            |password: &Secret| !password.reveal().is_empty() && placeholder(password).is_none();
        let (login, tls) = (self.authentication.as_ref(), self.tls.as_ref());
        login.is_some_and(|(_, password)| is_secret(password))
            || tls.is_some_and(|tls| tls.verify_client != VerifyClient::None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_passwords_of_examples_are_placeholders() {
        for text in ["#FIXME", "CHANGE-ME", "change-me-2", "***"] {
            assert!(placeholder(&Secret::new(text)).is_some(), "{text}");
        }
        for text in ["***x", "do-not-change-me", "FIXME"] {
            assert_eq!(placeholder(&Secret::new(text)), None, "{text}");
        }
    }
}
