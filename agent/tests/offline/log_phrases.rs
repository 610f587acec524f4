//! Operators and scripts search the log for some of Patroni's messages. This file tests the election messages, which
//! appear only in particular races. `chaos-tests/tests/clusters/log_phrases.rs` finds the others in real logs.

use proto::core::judge::election::Verdict;
use proto::core::reason::Reason;
use proto::wal::Lsn;

#[test]
fn the_sentences_of_an_election_are_patronis() {
    let (peer, its, mine) = ("n2".into(), Lsn(2), Lsn(1));
    assert_eq!(
        Verdict::PeerAhead { peer, its, mine }.to_string(),
        "Wal position of n2 is ahead of my wal position"
    );
    let (peer, its, mine) = ("n2".into(), 2, 1);
    assert_eq!(
        Verdict::HigherPriority { peer, its, mine }.to_string(),
        "n2 has equally tolerable WAL position and priority 2, while this node has priority 1"
    );
    let why = "nofailover".to_owned();
    for (reason, start) in [
        (
            Reason::RaceBackoff,
            "wal position moved since last heart beat loop",
        ),
        (
            Reason::NotAllowed { why, cause: None },
            "following a different leader because I am not allowed to promote",
        ),
    ] {
        assert!(reason.to_string().starts_with(start), "{reason}");
    }
}
