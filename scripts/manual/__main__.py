"""Updates the generated pages of the manual, or checks that they are up to date."""

import argparse
import sys

from scripts.manual import ROOT, commands, protocols, python_api, roles, settings

GENERATORS = (commands, protocols, python_api, roles, settings)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a page is out of date")
    options = parser.parse_args()
    stale = {path: text for module in GENERATORS for path, text in module.pages() if path.read_text() != text}
    if stale and options.check:
        sys.exit(f"Run `make docs` to update {', '.join(str(path.relative_to(ROOT)) for path in stale)}.")
    for path, text in stale.items():
        path.write_text(text)
        print(f"updated {path.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
