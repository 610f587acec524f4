//! The unified diff that `edit-config` shows, in the format of `patronictl`. Where several diffs describe the same change,
//! the two programs may choose different ones.

use similar::TextDiff;

/// The lines of the diff, without colours: the headers, then the hunks. Empty if the texts are equal.
pub fn unified(before: &str, after: &str) -> Vec<String> {
    // A missing newline at the end is not a difference.
    let terminated =
        |text: &str| -> String { text.lines().flat_map(|line| [line, "\n"]).collect() };
    let (before, after) = (terminated(before), terminated(after));
    let diff = TextDiff::from_lines(before.as_str(), after.as_str());
    let text = diff.unified_diff().header("", "").to_string();
    text.lines().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distant_changes_get_hunks_of_their_own() {
        let before = "a\nb\nc\nd\ne\nf\ng\nh\ni\nj\n";
        let after = "A\nb\nc\nd\ne\nf\ng\nh\ni\nj\nk\n";
        let shown = unified(before, after);
        let expected = [
            "--- ",
            "+++ ",
            "@@ -1,4 +1,4 @@",
            "-a",
            "+A",
            " b",
            " c",
            " d",
            "@@ -8,3 +8,4 @@",
            " h",
            " i",
            " j",
            "+k",
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    fn one_sided_texts_have_empty_ranges() {
        assert_eq!(unified("", "a\n"), ["--- ", "+++ ", "@@ -0,0 +1 @@", "+a"]);
        assert_eq!(unified("a\n", ""), ["--- ", "+++ ", "@@ -1 +0,0 @@", "-a"]);
        assert!(unified("a\n", "a\n").is_empty());
    }
}
