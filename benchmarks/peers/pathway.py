"""The Pathway programs, which read files and write nothing.

Run `python pathway.py PROGRAM LINES CLICKS USERS` in an environment that has Pathway installed.
"""

import json
import os
import sys
import time

sys.path.pop(0)  # Remove this directory, where this file would shadow the library of the same name.
os.environ["PATHWAY_THREADS"] = "1"

import pathway as pw

program, lines, clicks, users = sys.argv[1:]


class Click(pw.Schema):
    user: str
    page: str
    ms: int
    price: float
    ts: int


class User(pw.Schema):
    user: str
    country: str


if program == "words":
    table = pw.io.plaintext.read(lines, mode="static")
    words = table.select(word=pw.apply(lambda line: tuple(line.split()), pw.this.data)).flatten(pw.this.word)
    result = words.groupby(pw.this.word).reduce(pw.this.word, n=pw.reducers.count())
else:
    table = pw.io.jsonlines.read(clicks, schema=Click, mode="static")
    if program == "join":
        user_table = pw.io.jsonlines.read(users, schema=User, mode="static")
        result = table.join(user_table, pw.left.user == pw.right.user).select(
            pw.left.user, pw.left.page, pw.right.country
        )
    else:
        table = table.with_columns(minute=pw.this.ts // 60000)
        sums = {"total": pw.reducers.sum(pw.this.ms)} if program == "sums" else {}
        result = table.groupby(pw.this.user, pw.this.minute).reduce(
            pw.this.user, pw.this.minute, n=pw.reducers.count(), **sums
        )
pw.io.null.write(result)
with open(lines if program == "words" else clicks) as file:
    records = sum(1 for _ in file)
started = time.process_time()
pw.run(monitoring_level=pw.MonitoringLevel.NONE)
print(json.dumps({"records": records, "processor_s": time.process_time() - started}))
