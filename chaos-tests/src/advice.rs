//! Finds the command that `gardenctl explain` advises.

/// The commands that repair something, the most urgent first.
const REMEDIES: [&str; 4] = ["restart", "failover", "resume", "reinit"];

/// The arguments of the most urgent command in this output.
pub(crate) fn remedy(explained: &str) -> Option<Vec<&str>> {
    let quoted = explained.split('`').skip(1).step_by(2);
    let commands = quoted.filter_map(|text| text.strip_prefix("gardenctl "));
    let commands: Vec<Vec<&str>> = commands.map(|text| text.split(' ').collect()).collect();
    REMEDIES.iter().find_map(|name| {
        let is_it = |words: &&Vec<&str>| words.first() == Some(name);
        commands.iter().find(is_it).cloned()
    })
}

/// The arguments of the `reinit` that this output advises for a member whose rewind was interrupted.
pub(crate) fn after_interrupted_rewind(explained: &str) -> Option<Vec<&str>> {
    let (_, advice) = explained.split_once("pg_rewind did not end on it")?;
    let quoted = advice.split('`').nth(1)?;
    let words: Vec<&str> = quoted.strip_prefix("gardenctl ")?.split(' ').collect();
    (words.first() == Some(&"reinit")).then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_restored_before_a_standby_is_repaired() {
        let text = "Run `gardenctl reinit garden node2`. See `gardenctl doctor`, or run `gardenctl failover garden`.";
        assert_eq!(remedy(text), Some(vec!["failover", "garden"]));
        assert_eq!(
            remedy("See `gardenctl doctor`, then gardenctl reinit."),
            None
        );
    }

    #[test]
    fn only_the_member_with_the_interrupted_rewind_is_reinitialized() {
        let diverged = "node1 has diverged. Run `gardenctl reinit garden node1`.";
        assert_eq!(after_interrupted_rewind(diverged), None);
        let both = format!(
            "{diverged} node2: pg_rewind did not end on it. Run `gardenctl reinit garden node2`."
        );
        assert_eq!(
            after_interrupted_rewind(&both),
            Some(vec!["reinit", "garden", "node2"])
        );
    }
}
