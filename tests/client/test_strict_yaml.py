"""Checks that YAML values stay as written, and that syntax errors give the cause without quoting the file."""

import pytest

from lockd_client._config.files import BadFile
from lockd_client._config.strict_yaml import VALUES_MAX, as_bool, as_int, as_number, infer_types, load


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("2080", 2080),
        ("'2080'", "2080"),
        ("10_000", 10_000),
        ("-1", -1),
        ("1.5", 1.5),
        ("02080", "02080"),
        ("1:30", "1:30"),
        ("0x10", "0x10"),
        ("0b1", "0b1"),
        ("1_2", "1_2"),
        ("2026-01-02", "2026-01-02"),
        ("yes", True),
        ("off", False),
        ("'no'", "no"),
        ("~", None),
        ("", None),
        ("=", "="),
        ("[1, {a: no}]", [1, {"a": False}]),
    ],
)
def test_yaml_value_stays_a_string_unless_it_is_clearly_a_number_boolean_or_null(written: str, value: object) -> None:
    found = infer_types(load(f"a: {written}"))["a"]
    assert found == value
    assert type(found).__name__ != "Plain"


def test_reading_a_yaml_value_as_a_number_or_boolean_returns_none_if_it_has_another_type() -> None:
    plain = load("[2080, '2080', 02080, 1.5, no, 'No']")
    assert [as_int(each) for each in plain] == [2080, 2080, None, None, None, None]
    assert [as_number(each) for each in plain] == [2080, 2080, None, 1.5, None, None]
    assert [as_bool(each) for each in plain] == [None, None, None, None, False, False]
    assert (as_int(True), as_int(7), as_number(1.5), as_bool(True), as_bool(1)) == (None, 7, 1.5, True, None)


def test_yaml_loader_supports_anchors_and_merge_keys() -> None:
    assert load("a: &a {x: 1, y: 2}\nb: {<<: *a, y: 3}")["b"] == {"x": "1", "y": "3"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a: s3cret\nb:\n\t- 1", "line 3, column 1: found a tab"),
        ("a: 's3cret", "line 1, column 11: "),
        ("a: *s3cret", "line 1, column 4: .*text that begins with .* needs quotes"),
        ("a: !s3cret x", "line 1, column 4: .*text that begins with .* needs quotes"),
        ("a: &s3cret 1\nb: &s3cret 2\nc: [", "line "),
        ("```yaml\na: s3cret\n```", "line 1, column 1: found character '`'"),
        ("a:\u00a0s3cret\nb: 1", "line 2, column 2: mapping values are not allowed"),
        ("\x07", "it has control characters"),
        ("[" * 5000, "is nested more than 50 levels deep"),
        ("a: 1\nb: {c: 1, c: 2}", r"has c twice \(line 2\)"),
    ],
)
def test_yaml_error_names_the_cause_without_quoting_the_file(text: str, message: str) -> None:
    with pytest.raises(BadFile, match=message) as refused:
        load(text)
    assert "s3cret" not in str(refused.value)
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a: 1\n  b: s3cret", "line 2.*check the indentation"),
        ("a:\n    b: 1\n  c: s3cret", "line 3.*check the indentation"),
        ("a: 1\npassword:s3cret\nb: 2", "put a plain space after a colon"),
        ("a: {password:s3cret}", r"runs into its value \(line 1\)"),
        ("a: {password=s3cret}", r"runs into its value \(line 1\)"),
        ('a: "C:\\Users\\s3cret"', "backslashes in single quotes"),
        ('a: "C:\\data\\s3cret"', "backslashes in single quotes"),
    ],
)
def test_yaml_slip_gets_advice_without_the_secret(text: str, message: str) -> None:
    with pytest.raises(BadFile, match=message) as refused:
        load(text)
    assert "s3cret" not in str(refused.value)


@pytest.mark.parametrize(
    "text",
    [
        "a: x y\t\nb:\t\n  - 1 \t \n",
        "a:\tx y\t# why\nb:\n\t\n  - 1\t",
        "a: x\t\n  y\nb: [1]\t\n",
        "a: >-\t\n  x y\nb: \t['1']\n",
    ],
)
def test_yaml_tab_outside_the_indentation_is_white_space(text: str) -> None:
    assert load(text) == {"a": "x y", "b": ["1"]}


def doubling(form: str) -> str:
    """Returns lines, each of which refers twice to the line above."""
    return "a0: &a0 {x: 1}\n" + "".join(f"a{n + 1}: &a{n + 1} {form % (n, n)}\n" for n in range(20))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param(doubling("[*a%d, *a%d]"), "limit of 1 MiB once its aliases", id="lists"),
        pytest.param(doubling("{<<: [*a%d, *a%d]}"), "limit of 1 MiB once its aliases", id="merges"),
        pytest.param(f"- &a {'x' * 20_000}\n" + "- *a\n" * 60, "limit of 1 MiB once its aliases", id="text"),
        pytest.param("a: 1\nb: &b [*b]", r"alias inside its own anchor \(line 2\)", id="itself"),
        pytest.param("&a {<<: *a}", "alias inside its own anchor", id="merges itself"),
        pytest.param("[" * 51 + "]" * 51, "more than 50 levels", id="deep"),
        pytest.param(f"- &a {'[' * 30}{']' * 30}\n- {'[' * 30}*a{']' * 30}", "more than 50 levels", id="deep alias"),
    ],
)
def test_yaml_beyond_a_limit_is_refused_with_that_limit(text: str, message: str) -> None:
    with pytest.raises(BadFile, match=message):
        load(text)


def test_yaml_with_too_many_values_is_refused_before_the_rest_is_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockd_client._config.strict_yaml.VALUES_MAX", 1000)
    assert len(load("- a\n" * 999)) == 999
    with pytest.raises(BadFile, match="more than the limit of 1,000 names and values"):
        load("- a\n" * 1001 + "- [unfinished")


def test_limit_on_values_leaves_room_for_a_thousand_tokens_with_64_prefixes_each() -> None:
    assert 1000 * (len(["mapping", "name", "N", "role", "R", "file", "F", "prefixes", "list"]) + 64) < VALUES_MAX


def test_yaml_at_the_limit_of_nesting_is_loaded() -> None:
    assert str(load("[" * 50 + "]" * 50)) == "[" * 50 + "]" * 50
