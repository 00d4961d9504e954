"""The rules for keys, types and times that all parts of streamlog share. Nothing here does I/O.

| Module | Rule |
|---|---|
| `times` | how a date or time is parsed |
| `zones`, `calendars` | the time zone of a name, and its days, weeks and months |
| `shapes` | the logical types, the common type of two, and reading a value as another version |
| `inference` | the kind of column that holds the values of a field without a schema |
| `versions` | the aliases, enum values and defaults that versions take from their history |
| `branches` | which record of a union a value is |
| `numbers` | exact arithmetic, and whether a conversion changes a number |
| `keys` | the bytes of a computed key, by which keys of different formats are compared |
| `spellings` | a key in another version of its schema, and numbers that are equal but spelled differently |
| `identity` | the equality of values within an aggregate's state |
| `annotations` | the annotations of a class, as msgspec resolves them |
| `class_fields`, `instances` | the fields of a class, and their values in an object |
| `class_shapes`, `descriptions` | the shape of a class, and the stored description of a topic |
| `accepted_types`, `class_types` | the data that a class can read |
| `fitting`, `scalar_fitting`, `exact_fits` | converting a row for a declared topic without its class |
| `written_shapes`, `pydantic_serializers` | the data that a class really writes |
| `class_changes`, `changed_readings` | the changes to a class that affect old records |
| `defaults`, `outside_reads` | the defaults that a description stores |
| `foreign_types`, `pydantic_models`, `pydantic_aliases` | pydantic models, and NumPy and pandas values |
| `text_classes` | paths, IP addresses and time zones |
| `integral_floats` | 3.0 in a field for integers |
| `round_trips` | the differences between a value and what is read back |
"""
