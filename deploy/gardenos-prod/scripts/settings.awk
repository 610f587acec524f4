# The one reader of the settings file, which is its standard input. It accepts the lines that Compose 1.29 and 2 read
# alike. Compose cannot do this job: the settings are needed before it is installed, and on the operator's machine.
# Run it with LC_ALL=C, and with one of these in the variable `action`:
#
#   check    names each line that cannot be read, and then fails. Prints no values, because they may be secrets
#   get      prints the value of `wanted`
#   set      prints the file, with `wanted` changed to the environment's NEW_VALUE
#   lines    prints KEY=VALUE for each setting, with the value's quotation marks
#   values   prints LINE KEY=VALUE for each setting, without them
#
# Only `check` fails, so that backups and alerts continue after a bad edit.

# Unicode's other spaces, which Compose's versions trim differently.
BEGIN { OTHER_SPACE = "(\302[\205\240]|\342\200[\200-\213\250\251\257]|\341\232\200|\342\201\237|\343\200\200)" }

# parse(LINE): sets key, value, quote and comment. Returns what is wrong with the line, or "".
function parse(line) {
    key = value = quote = comment = ""
    if (NR == 1) sub(/^\357\273\277/, "", line)
    sub(/\r$/, "", line)
    if (!is_utf8(line)) return "is not in UTF-8: save the file in that encoding"
    if (line ~ /\r/) return "has a carriage return without a line feed: save the file with Unix or Windows line ends"
    if (line ~ /[\001-\010\013-\037]/) return "has a control character"
    sub(/^[ \t]+/, "", line)
    if (line == "" || line ~ /^#/) return ""
    sub(/^export[ \t]+/, "", line)
    if (!match(line, /^[A-Za-z_][A-Za-z_0-9]*[ \t]*=/)) return "is neither KEY=value nor a comment"
    key = substr(line, 1, RLENGTH - 1)
    line = substr(line, RLENGTH + 1)
    sub(/[ \t]+$/, "", key)
    if (line ~ /^[ \t]+#/) return "has a comment that Compose takes for the value: move it to a line of its own"
    sub(/^[ \t]+/, "", line)
    return line ~ /^["']/ ? parse_quoted(line) : parse_unquoted(line)
}

function parse_quoted(text,    end) {
    end = index(substr(text, 2), substr(text, 1, 1))
    if (!end) return "lacks the closing quotation mark"
    quote = substr(text, 1, 1)
    value = substr(text, 2, end - 1)
    if (index(value, "\\")) return "has a backslash in quotation marks, which Compose takes for an escape"
    if (index(value, quote == "'" ? "${" : "$")) return "has \"$\", which Compose takes for a variable"
    text = substr(text, end + 2)
    if (text !~ /^[ \t]*(#.*)?$/) return "continues after the closing quotation mark"
    if (sub(/^[ \t]*#/, " #", text)) comment = text
    return ""
}

function parse_unquoted(text) {
    if (match(text, / +#/)) {
        comment = substr(text, RSTART)
        text = substr(text, 1, RSTART - 1)
    }
    sub(/[ \t]+$/, "", text)
    value = text
    if (key ~ /PASS|SECRET/ && comment ~ /^ +#[^ \t]/) return "has \" #\", where Compose cuts the value off: choose another one, or put a space after the \"#\" of a comment"
    if (value ~ /\t#/) return "has a tab before \"#\", where a comment needs a space"
    if (index(value, "$")) return "has \"$\", which Compose takes for a variable"
    if (value ~ "^" OTHER_SPACE "|" OTHER_SPACE "(#|$)") return "has an invisible character around the value, such as a no-break space"
    return ""
}

function is_utf8(text) {
    gsub(/[\302-\337][\200-\277]|[\340-\357][\200-\277][\200-\277]|[\360-\364][\200-\277][\200-\277][\200-\277]/, "", text)
    return text !~ /[\200-\377]/
}

action == "set" {
    if (index($0, wanted)) parse($0); else key = ""
    if (key != wanted) print
    else print key "=" ENVIRON["NEW_VALUE"] (ENVIRON["NEW_VALUE"] == "" ? "" : comment)
    if (key == wanted) found = 1
    next
}

action == "get" && !index($0, wanted) { next }

{
    problem = parse($0)
    # The other lines would repeat that error.
    if (action == "check" && NR == 1 && problem ~ /UTF-8/) last = 1
    # Compose takes the last one, and earlier versions of these scripts took the first.
    if (problem == "" && (key in line_of) && value_of[key] != value) problem = "gives another value than line " line_of[key] ": keep only one of them"
    if (action == "check" && problem != "") {
        print "error: line " NR (key == "" ? "" : " (" key ")") " " problem
        failed = 1
    }
    if (last) exit
    if (key == "") next
    line_of[key] = NR
    value_of[key] = value
    if (action == "lines") print key "=" quote value quote
    if (action == "values") print NR " " key "=" value
}

END {
    if (action == "get") printf "%s", value_of[wanted]
    if (action == "set" && !found) print wanted "=" ENVIRON["NEW_VALUE"]
    exit failed
}
