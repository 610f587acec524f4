//! Formats an error for a message.

/// An error with its causes, on one line. A cause that its error has just quoted is not repeated.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.ends_with(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::chain;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Failure(&'static str, #[source] Option<Box<dyn std::error::Error>>);

    #[test]
    fn each_cause_is_named_once() {
        let root = Failure("refused", None);
        let quoting = Failure("connect: refused", Some(Box::new(root)));
        let error = Failure("read the leader", Some(Box::new(quoting)));
        assert_eq!(chain(&error), "read the leader: connect: refused");
    }
}
