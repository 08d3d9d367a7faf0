"""Regular expressions with names that match and names that do not.

`tests/common/test_patterns.py` checks MiniBroker against these tables, and
`tests/interop/management/test_patterns.py` checks RabbitMQ.
"""

SAME = [
    (r"^jobs[[:digit:]]+$", ["jobs42"], ["jobs", "jobsd]", "jobs\u0664"]),
    (r"^[[:alpha:][:punct:]]+$", ["a.B-[~]"], ["a1", "a b"]),
    (r"^[^[:upper:]][[:^digit:]]$", ["ab"], ["Ab", "a1"]),
    (r"^[[:alnum:]_-]+$", ["a-b_1"], ["a.b"]),
    (r"^[[:xdigit:]]{2}[[:space:]][[:word:]]$", ["fF _"], ["fg _"]),
    (r"^[\w-.]+$", ["a-b.c"], ["a/b"]),
    (r"^(?:[^a]|[^b])$", ["a", "b"], ["ab"]),
    (r"^[]a]+$", ["]a"], ["b"]),
    (r"^[a&&b||c~~[]+$", ["a&|~["], ["d"]),
    (r"\Ajobs\z", ["jobs"], ["jobs\n", "my-jobs"]),
    (r"jobs\Z", ["jobs"], ["jobs2"]),
    (r"^jobs$", ["jobs", "jobs\n"], ["jobs\n\n", "x\njobs"]),
    (r"^(jobs)$", ["jobs", "jobs\n"], ["jobs\n\n", "x\njobs"]),
    (r"^a.+b$", ["a-b", "a\rb"], ["a\nb"]),
    (r"(?ms)^a.b$", ["x\na\nb\ny"], ["xa\nb"]),
    (r"^\p{L}+\pN\P{Lu}\p{^L}$", ["jobs1a-"], ["jobs1A-", "11a-"]),
    (r"^\Qa.b*(\E+$", ["a.b*(", "a.b*(("], ["axb("]),
    (r"^a\Q.b", ["a.b"], ["axb"]),
    (r"^[\Qa-c]\E]+$", ["a-]"], ["b"]),
    (r"^(?<n>\w+)\.\k<n>$", ["a.a"], ["a.b"]),
    (r"^(?'n'a)(?P<m>b)\k'n'(?P=m)\g{1}\g2\1$", ["abababa"], ["ab"]),
    (r"(?<!\.dlq|\.retry)$", ["jobs"], ["jobs.dlq", "jobs.retry"]),
    (r"^(?!amq\.).*", ["jobs"], ["amq.gen"]),
    (r"^a(?i)b(?-i:c)$", ["aBc"], ["ABc", "aBC"]),
    (r"(?x) ^ a \ b  [ ] # (comment", ["a b "], ["ab"]),
    (r"^a(?#comment)+$", ["aa"], ["b"]),
    (r"^\x41\x{42}\103\h\N\R\cA\e$", ["ABC x\n\x01\x1b"], ["ABC \n\n\x01\x1b"]),
    (r"^(?>a+)b++(?|(c)|(d))\K\1$", ["abdd"], ["abcd"]),
    (r"^(<)?a(?(1)>)$", ["a", "<a>"], ["<a"]),
    (r"\bjobs\B", ["my.jobs2"], ["myjobs2", "jobs.2"]),
    (r"^admin{e}{e<=9}{}$", ["admin{e}{e<=9}{}"], ["admin", "admix"]),
    (r"^(größe|订单)\..+$", ["größe.a", "订单.a"], ["grosse.a"]),
    (r"(?i)^straße+$", ["STRAßE"], ["strasse"]),
    (r"^(\w+[._-]?)+\.dlq$", ["orders.eu.dlq"], ["orders_created_europe_west_retry_queue"]),
]
"""(pattern, matching names, other names) on which MiniBroker and RabbitMQ agree."""

DIFFERENT = [
    (r"^jobs\Z", "jobs\n", False),
    (r"^a\v$", "a\n", False),
    (r"^a{,2}$", "aa", True),
    (r"^\w+$", "größe", True),
    (r"^\p{L}+$", "größe", True),
    (r"^.$", "ö", True),
    (r"(?i)^ö$", "Ö", True),
]
"""(pattern, name, whether it matches in MiniBroker), where RabbitMQ gives the opposite answer."""

INVALID = [
    "(",
    ")",
    "[a",
    "*a",
    "[b-a]",
    "a{3,1}",
    "a\\",
    "[[:digits:]]",
    r"\p{Nonsense}",
    r"(a)\2",
]
"""Patterns that both reject."""
