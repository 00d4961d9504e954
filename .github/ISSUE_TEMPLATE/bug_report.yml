name: Bug report
description: Report a wrong result, a crash, a hang or a false warning.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Report a vulnerability privately instead, as SECURITY.md describes. Remove passwords and private records from what you paste.
  - type: textarea
    id: program
    attributes:
      label: Program or commands
      description: The smallest example that shows the problem, including the call of `streamlog.open` or `streamlog.connect`.
      render: python
    validations:
      required: true
  - type: textarea
    id: result
    attributes:
      label: Expected and actual result
      description: Include the whole traceback and any warnings. Commands print tracebacks with `--debug`. If records are missing, add the output of `streamlog verify`.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Output of streamlog --version
    validations:
      required: true
  - type: input
    id: system
    attributes:
      label: Python version, operating system and file system
    validations:
      required: true
