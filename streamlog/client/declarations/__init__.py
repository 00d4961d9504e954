"""Declared topics: their stored descriptions and the checks of a new declaration.

declaring, existing_topics       `declare_topic`, and `create_topic` for a topic that exists
option_edits                     the edited options that a declaration applies
stated_retention                 the retention that a declaration must repeat
typed_input                      the check of what `produce` and the console write
descriptions                     the stored descriptions
tables                           whether a topic is a table
declaration_checks               the check that a new class can read its topic
declared_reading                 the records of a topic's other writers
holds                            the holds of readers on the compaction of tables
"""
