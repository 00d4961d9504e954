"""The flags for reading CSV and JSON files, shared by `produce` and `connect`."""

import argparse
import re
from typing import Any, Final

_CSV_OPTIONS: Final = (
    "skip_rows",
    "columns",
    "delimiter",
    "decimal",
    "date_order",
    "encoding",
    "null_values",
)


def add_file_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags that refine `--format csv` and `--format json`."""
    parser.add_argument(
        "--header-row",
        choices=("yes", "no"),
        help="CSV: whether the first row names the columns (default: detect)",
    )
    parser.add_argument(
        "--skip-rows",
        type=int,
        metavar="N",
        help="CSV: the number of rows above the table, including empty ones (default: detect)",
    )
    parser.add_argument(
        "--columns",
        type=lambda text: [name.strip() for name in text.split(",")],
        metavar="NAME,...",
        help="CSV: the column names, for a file without a header row or to replace its names",
    )
    parser.add_argument(
        "--delimiter", metavar="CHARACTER", help="CSV: the field delimiter, or `tab` (default: detect)"
    )
    parser.add_argument("--decimal", metavar="MARK", help="CSV: the decimal mark, . or , (default: detect)")
    parser.add_argument(
        "--date-order",
        choices=("dmy", "mdy", "ymd"),
        help="CSV and logs: the order of day, month and year in dates such as 01/02/2024 (default: detect)",
    )
    parser.add_argument(
        "--types",
        type=_types,
        action="extend",
        metavar="NAME=TYPE,...",
        help="CSV: column types, such as zip=string,price=decimal; * names all other columns (default: infer)",
    )
    parser.add_argument(
        "--null-value",
        dest="null_values",
        action="append",
        metavar="STRING",
        help="CSV: a cell that means NULL in every column, including text columns; may be repeated",
    )
    parser.add_argument(
        "--encoding",
        metavar="NAME",
        help="the encoding of the input files, such as cp1252 or utf-16 (default utf-8)",
    )
    parser.add_argument(
        "--items",
        metavar="PATH",
        help="JSON: read the elements of the array at this path in each document, such as data or result.rows",
    )
    parser.add_argument(
        "--no-envelopes",
        action="store_true",
        help="JSON: store each document whole, even if it has only record fields such as timestamp and value",
    )


def file_options(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the flags that were given, as keyword arguments of `streamlog.connectors.files`."""
    options = {name: getattr(arguments, name) for name in (*_CSV_OPTIONS, "items")}
    options["header"] = arguments.header_row and arguments.header_row == "yes"
    options["types"] = arguments.types and dict(arguments.types)
    options["envelopes"] = False if arguments.no_envelopes else None
    return {name: value for name, value in options.items() if value is not None}


def _types(text: str) -> list[tuple[str, str]]:
    """Parse `NAME=TYPE,...`. A name may contain commas, and a type may end in the decimal mark `:,`."""
    pairs = re.findall(r"([^=]+)=\s*(\w+(?::(?:[.,]|\w+))?)\s*(?:,|\Z)", text)
    if not pairs or len(pairs) != text.count("=") or not text.rstrip(" ,").endswith(pairs[-1][1].rstrip(",")):
        raise argparse.ArgumentTypeError(f"expected NAME=TYPE,... such as zip=string, not {text!r}")
    return [(name.strip(), kind) for name, kind in pairs]
