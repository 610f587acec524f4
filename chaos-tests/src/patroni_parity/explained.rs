//! The intended differences between Patroni and garden-agent.

/// A field of a response that differs.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The state of both clusters.
    pub state: String,
    /// The member that was asked, or `tool` for the control tools.
    pub member: String,
    /// The request.
    pub request: String,
    /// The part of the response.
    pub field: String,
    /// Patroni's value.
    pub theirs: String,
    /// Our value.
    pub ours: String,
}

/// A pattern for intended differences from Patroni, with their explanation. An empty text matches everything. `*` at
/// the beginning or end of a text stands for any text.
struct Rule {
    state: &'static str,
    member: &'static str,
    request: &'static str,
    field: &'static str,
    theirs: &'static str,
    ours: &'static str,
    why: &'static str,
}

/// Matches everything. Each rule narrows this down.
const ANY: Rule = Rule {
    state: "",
    member: "",
    request: "",
    field: "",
    theirs: "",
    ours: "",
    why: "",
};

const LATER_SERIES: &str = "series that the documentation of Patroni has and this release has not";
const LATER_VERSION: &str = "garden-agent reports a later version of Patroni than this release";
const ITS_NEXT_START: &str =
    "a stopped server has no pending restart: its next start applies the setting";
const TAKEN_OVER: &str = "the restart as a standby leader has applied the pending setting";
const LAST_VIEW: &str = "without etcd garden-agent responds from the last view, Patroni closes the connection without \
                         a response";

const MEMBER_LIST: &str =
    "garden-agent keeps the list of members also while failsafe_mode is unset";

const RULES: &[Rule] = &[
    Rule {
        request: "GET /failsafe",
        field: " keys",
        theirs: "-",
        why: MEMBER_LIST,
        ..ANY
    },
    Rule {
        request: "GET /failsafe",
        field: ".node*",
        theirs: "-",
        why: MEMBER_LIST,
        ..ANY
    },
    Rule {
        request: "GET /failsafe",
        field: "status",
        theirs: "502",
        why: MEMBER_LIST,
        ..ANY
    },
    Rule {
        request: "GET /failsafe",
        field: "header content-type",
        theirs: "text/html*",
        why: MEMBER_LIST,
        ..ANY
    },
    Rule {
        request: "GET /failsafe",
        field: "header x-extra",
        theirs: "-",
        why: MEMBER_LIST,
        ..ANY
    },
    Rule {
        request: "GET /failsafe",
        field: "page Error code",
        theirs: "*502",
        why: MEMBER_LIST,
        ..ANY
    },
    Rule {
        request: "GET /failsafe",
        field: "page Message",
        theirs: "*Bad Gateway.",
        why: MEMBER_LIST,
        ..ANY
    },
    Rule {
        state: "starting",
        member: "tool",
        ours: "*no answer*",
        why: "a member whose agent does not respond is shown as such, not with its last reported state",
        ..ANY
    },
    Rule {
        member: "tool",
        request: "query -c SELECT --format json",
        field: "exit code",
        theirs: "Some(0)",
        ours: "Some(1)",
        why: "a query that cannot log in is a failure",
        ..ANY
    },
    Rule {
        member: "tool",
        request: "version garden*",
        ours: "*(garden-agent *",
        why: "each member is followed by the name of its agent",
        ..ANY
    },
    Rule {
        theirs: "*4.1.5*",
        ours: "*5.0.0*",
        why: LATER_VERSION,
        ..ANY
    },
    Rule {
        field: "metric patroni_version",
        ours: "*050000",
        why: LATER_VERSION,
        ..ANY
    },
    Rule {
        field: "metric garden_*",
        theirs: "-",
        why: "series of our own, under our own prefix",
        ..ANY
    },
    Rule {
        field: "metric patroni_failsafe_member*",
        theirs: "-",
        why: LATER_SERIES,
        ..ANY
    },
    Rule {
        field: "metric patroni_failsafe_mode_enabled*",
        theirs: "-",
        why: LATER_SERIES,
        ..ANY
    },
    Rule {
        field: "metric patroni_failover_priority*",
        theirs: "-",
        why: LATER_SERIES,
        ..ANY
    },
    Rule {
        field: "help metric*",
        why: "help texts are our own words",
        ..ANY
    },
    Rule {
        field: "header server",
        theirs: "-",
        why: "answers that are a status line alone have a Server header here",
        ..ANY
    },
    Rule {
        field: "page Error code explanation",
        why: "the explanation in an error page is in our own words",
        ..ANY
    },
    Rule {
        request: "GET /replica?replication_state=*",
        theirs: "200",
        ours: "503",
        why: "replication_state filters, as the documentation of Patroni says; this release lets every \
              replica pass",
        ..ANY
    },
    Rule {
        state: "synchronous_mode \"quorum\"",
        field: ".replication[0].sync_state",
        theirs: "\"sync\"",
        ours: "\"quorum\"",
        why: "ANY 1 of one name is the same as FIRST 1 of it",
        ..ANY
    },
    Rule {
        state: "stopped in pause",
        field: "*pending_restart*",
        why: ITS_NEXT_START,
        ..ANY
    },
    Rule {
        state: "crashed in pause",
        field: "*pending_restart*",
        why: ITS_NEXT_START,
        ..ANY
    },
    Rule {
        state: "stopped in pause",
        field: "*keys",
        why: ITS_NEXT_START,
        ..ANY
    },
    Rule {
        state: "crashed in pause",
        field: "*keys",
        why: ITS_NEXT_START,
        ..ANY
    },
    Rule {
        state: "standby cluster",
        field: "*pending_restart*",
        why: TAKEN_OVER,
        ..ANY
    },
    Rule {
        state: "standby cluster",
        field: "*keys",
        why: TAKEN_OVER,
        ..ANY
    },
    Rule {
        state: "failsafe mode is active",
        request: "GET /cluster",
        why: LAST_VIEW,
        ..ANY
    },
    Rule {
        state: "failsafe mode is active",
        request: "GET /config*",
        why: LAST_VIEW,
        ..ANY
    },
    Rule {
        state: "failsafe mode is active",
        request: "GET /history",
        why: LAST_VIEW,
        ..ANY
    },
    Rule {
        state: "failsafe mode is active",
        member: "node1",
        field: "*failsafe_mode_is_active",
        why: "garden-agent also reports failsafe mode on the primary, which depends on it",
        ..ANY
    },
    Rule {
        state: "failsafe mode is active",
        member: "node1",
        field: " keys",
        why: "garden-agent also reports failsafe mode on the primary, which depends on it",
        ..ANY
    },
];

/// The sentence that explains this difference, if there is one.
pub fn why(one: &Difference) -> Option<&'static str> {
    if one.member == "tool" && without_hints(&one.ours) == without_hints(&one.theirs) {
        return Some("an error ends with what to do next");
    }
    let fits =
        |wanted: &str, found: &str| match (wanted.strip_prefix('*'), wanted.strip_suffix('*')) {
            (Some(_), Some(_)) => found.contains(wanted.trim_matches('*')),
            (Some(end), None) => found.ends_with(end),
            (None, Some(start)) => found.starts_with(start),
            (None, None) => wanted.is_empty() || wanted == found,
        };
    RULES
        .iter()
        .find(|rule| {
            fits(rule.state, &one.state)
                && fits(rule.member, &one.member)
                && fits(rule.request, &one.request)
                && fits(rule.field, &one.field)
                && fits(rule.theirs, &one.theirs)
                && fits(rule.ours, &one.ours)
        })
        .map(|rule| rule.why)
}

fn without_hints(output: &str) -> Vec<&str> {
    let lines = output.trim().lines();
    lines.filter(|line| !line.starts_with("Hint: ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_additional_metric_is_accepted_and_a_missing_patroni_metric_is_not() {
        let difference = |field: &str, theirs: &str, ours: &str| Difference {
            state: "running".to_owned(),
            member: "node1".to_owned(),
            request: "GET /metrics".to_owned(),
            field: field.to_owned(),
            theirs: theirs.to_owned(),
            ours: ours.to_owned(),
        };
        assert!(why(&difference("metric garden_agent_x", "-", "{} 1")).is_some());
        assert!(why(&difference("metric patroni_primary", "{} 1", "-")).is_none());
    }

    #[test]
    fn an_added_hint_is_accepted_and_a_different_error_is_not() {
        let difference = |theirs: &str, ours: &str| Difference {
            state: "running".to_owned(),
            member: "tool".to_owned(),
            request: "dsn".to_owned(),
            field: "output".to_owned(),
            theirs: theirs.to_owned(),
            ours: ours.to_owned(),
        };
        assert!(why(&difference("Error: a\n", "Error: a\nHint: b.\n")).is_some());
        assert!(why(&difference("Error: a\n", "Error: b\nHint: b.\n")).is_none());
    }
}
