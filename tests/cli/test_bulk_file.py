"""Tests the parser of `lockd handover bulk` with files as editors, spreadsheets and JSON tools save them."""

import json

import pytest

from lockd.cli.workflows.bulk_file import BadLine, entries

HUMAN = "mysql://ann:p,w;d@db1:3306/homo_sapiens_core_100_38"
MOUSE = "sqlite:////my data/mus_musculus_core_100_39.db"
BOTH = [{"src_uri": HUMAN, "comment": "new genes"}, {"src_uri": MOUSE, "comment": "new\u2028assembly"}]


def read(text: str) -> list[dict[str, str]]:
    return [fields for _, fields in entries(text)]


@pytest.mark.parametrize(
    "template",
    [
        "{0} {1}\n{2}  {3}",
        "# Friday\n\n  {0}\u00a0{1}  \n\ufeff{2} {3}\n\n",
        "{0}\t{1}\t\t\n\t\t\n{2}\t\t{3}\n",
        "```csv\n// exported today\n{0},{1}\n{2},{3}\n```\n",
        "{0},{1}\n,,\n{2}, {3},\n",
        'sep=;\n{0};"{1}"\n"{2}";"{3}"\n',
        'Source,Comment,,\n"{0}",{1},,\n"",""\n{2},{3}\n',
        "tgt_uri\tcomment\tsrc_uri\n\t{1}\t{0}\n# next\n\t{3}\t{2}\n",
        '{{"src_uri": "{0}", "comment": "{1}", "tgt_uri": null}},\n{{"srcUri": "{2}",\n "comment": "{3}"}}',
    ],
)
def test_every_bulk_file_format_parses_to_the_same_handovers(template: str) -> None:
    assert read(template.format(*BOTH[0].values(), *BOTH[1].values())) == BOTH


@pytest.mark.parametrize("indent", [None, 2])
def test_bulk_handover_file_may_be_a_json_array(indent: int | None) -> None:
    assert read(json.dumps(BOTH, indent=indent, ensure_ascii=False)) == BOTH


def test_bulk_handover_parser_preserves_comment_text_and_line_numbers() -> None:
    text = f'{HUMAN}\t"two\nlines, ""quoted"""\n{HUMAN} a, b; c\td # "e\n{HUMAN}\n{HUMAN},\n'
    assert [(number, fields.get("comment")) for number, fields in entries(text)] == [
        (1, 'two\nlines, "quoted"'),
        (3, 'a, b; c\td # "e'),
        (4, None),
        (5, None),
    ]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (f"{HUMAN}\tmysql://db2/\tnew genes", "line 1 has more than a URI and a comment"),
        (f"\n{HUMAN} mysql://db2/", "line 2 has more than a URI and a comment"),
        (f"src_uri,comment\n{MOUSE},a,b", "line 2 has more cells than the header"),
        ("src_uri,coment", "line 1: coment is not a handover field"),
        (f'{HUMAN}\t"open\n{HUMAN}\tnext\n', "line 1 has a quote that is not closed"),
        (f'[\n{{"src_uri": "{HUMAN}",}}]', r"line 1 is not valid JSON \(.* at 2:\d+\)"),
        ("{\u201csrc_uri\u201d: 1}", "Expecting property name enclosed in double quotes at 1:2"),
        ('{"src_uri": "a", "comment": 100}', "line 1: comment is not a valid string"),
        ('{"src_uri": "a", "comment": "\\ud800"}', "line 1: comment is not a valid string"),
        ('{"src_uri": "a", "srcUri": "b"}', "line 1: src_uri is given twice"),
        (f'["{HUMAN}"]', "the array must contain objects"),
        pytest.param("\n" * 100_001, "limit of 100000 lines", id="long"),
        pytest.param("[" * 100_000, "nested more than 50 levels deep", id="deep"),
    ],
)
def test_malformed_bulk_file_is_rejected_with_the_cause(text: str, reason: str) -> None:
    with pytest.raises(BadLine, match=reason) as error:
        read(text)
    assert "p,w;d" not in str(error.value)


def test_bulk_handover_parser_skips_and_reports_title_lines_and_extra_columns() -> None:
    notes: list[str] = []
    text = f'Release 100,,\n\n,Species,Source,"Done, by",Comment\n1,mouse,{MOUSE},Ann,new\n'
    assert list(entries(text, notes.append)) == [(4, {"src_uri": MOUSE, "comment": "new"})]
    assert notes == ["line 1 is taken for a title, and skipped", "line 3: these columns are ignored: Species, Done, by"]
    assert read(f"Handovers for Friday\n{HUMAN}\n") == [{"src_uri": HUMAN}]


def test_bulk_handover_parser_does_not_skip_a_mistyped_uri_as_a_title_line() -> None:
    assert len(read(f"db1/danio_rerio_core_100_11\n{HUMAN}\n")) == 2


def test_bulk_handover_parser_rejects_a_uri_in_an_unknown_column() -> None:
    with pytest.raises(BadLine, match="line 2 has a URI in a column that would be ignored"):
        read(f"source,destination\n{MOUSE},sqlite:////staging/\n")
