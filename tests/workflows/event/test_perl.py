"""Tests writing and parsing the Perl literals that hold an eHive job's input."""

import re
import shutil
import subprocess

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lockd.workflows.event.ehive import perl

TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
DATA = st.recursive(
    st.none() | st.integers(-(2**62), 2**62) | st.floats(allow_nan=False, allow_infinity=False) | TEXTS,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXTS, inner, max_size=4),
    max_leaves=20,
)


def test_perl_serializer_matches_the_format_of_ehive():
    event = {"type": "new_assembly", "genome": "homo_sapiens", "sizes": [1, -2.5], "comment": None, "draft": True}
    assert perl.write({"timestamp": "Mon Jul 17 13:51:49 2017", "event": event}) == (
        '{"event" => {"comment" => undef,"draft" => 1,"genome" => "homo_sapiens","sizes" => [1,-2.5],'
        '"type" => "new_assembly"},"timestamp" => "Mon Jul 17 13:51:49 2017"}'
    )


def test_perl_serializer_escapes_sigils_and_special_characters():
    assert perl.write('ada@host $HOME "q" \\ é\n') == r'"ada\@host \$HOME \"q\" \\ \x{e9}\n"'


def test_perl_serializer_quotes_an_integer_that_perl_would_round():
    assert perl.write([2**62, 2**70, 5.0, 1e300]) == f'[{2**62},"{2**70}",5,1e+300]'


@pytest.mark.slow
@given(DATA)
def test_values_round_trip_through_perl_serialization(value):
    assert perl.read(perl.write(value)) == value


@given(st.text(st.sampled_from("{}[]=>,'\"\\$@#-+.0179exundfaZ \n"), max_size=30))
def test_perl_data_parser_round_trips_or_rejects_arbitrary_text(text):
    try:
        written = perl.write(perl.read(text))
    except perl.NotData:
        return
    assert perl.write(perl.read(written)) == written


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("perl"), reason="there is no perl")
@settings(max_examples=10, deadline=None)
@given(st.lists(TEXTS, max_size=30))
def test_perl_evaluates_written_strings_to_the_same_values(texts):
    program = (
        "binmode STDIN; local $/; my $d = eval <STDIN>; die $@ if $@; print join(' ', map { unpack('H*', $_) } @$d)"
    )
    program = program.replace("$_)", "do { my $t = $_; utf8::encode($t); $t })")
    done = subprocess.run(["perl", "-e", program], input=perl.write(texts).encode(), capture_output=True, timeout=60)
    assert done.stderr == b""
    assert done.stdout.decode().split(" ") == ([text.encode().hex() for text in texts] or [""])


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("{'a' => 'it\\'s $5',b=>2,}", {"a": "it's $5", "b": 2}),
        (' { "a" , [ undef, "1.5", .5, 1e3, -0 ] } ', {"a": [None, "1.5", 0.5, 1000.0, 0]}),
        ('"\\351\\x{263a}\\xe9\\t\\e\\q"', "é☺é\t\x1bq"),  # bytes as Data::Dumper writes them, and a needless backslash
        ('{"comment" => "two\tblanks"}', {"comment": "two\tblanks"}),
        ("{} # nothing", {}),
        ('"costs 5$, mail a@"', "costs 5$, mail a@"),
    ],
)
def test_perl_data_parser_accepts_alternative_syntax(text, value):
    assert perl.read(text) == value


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "a value is missing"),
        ("{a => system('id')}", "expected a value"),
        ("`id`", "expected a value"),
        ('"@{[ system q(id) ]}"', "variable"),
        ('"$x"', "variable"),
        ("{a => 1", "a comma or } is missing"),
        ("{a 1}", "=> is missing"),
        ("{[1] => 1}", "a key must be a string"),
        ("[1 2]", "a comma or ] is missing"),
        ("1; 2", "unexpected text"),
        ("010", "expected a value"),  # Perl would read this as octal
        ("9" * 5000, "too large"),
        ("1e999", "too large"),
        ('"\\x{110000}"', "does not exist"),
        ('"\\Uabc"', "has \\U"),
        ('"abc', "unterminated string"),
        ("[" * 1000, "nested"),
    ],
)
def test_perl_data_parser_refuses_text_that_is_not_plain_data(text, why):
    with pytest.raises(perl.NotData, match=re.escape(why)):
        perl.read(text)
