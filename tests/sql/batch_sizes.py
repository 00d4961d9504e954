"""Set the size of the batches that persistent queries process."""

from msgspec.structs import replace

from streamlog.sql.persistent.planner import Planner


def use_batches_of(records, monkeypatch):
    build = Planner.application

    def application(self, entry, hooks=None):
        app = build(self, entry, hooks)
        app.program.options = replace(app.program.options, commit_records=records)
        return app

    monkeypatch.setattr(Planner, "application", application)
