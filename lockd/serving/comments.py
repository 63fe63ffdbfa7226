"""Provides the comments of the public .proto files, which protobuf's generated code leaves out."""

import json
from collections.abc import Mapping
from pathlib import Path

COMMENTS: Mapping[str, str] = json.loads(Path(__file__).with_name("comments.json").read_text(encoding="utf-8"))
"""The comments, by the full name of what they describe. scripts/generate_proto writes the file."""
