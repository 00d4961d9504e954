"""The `Topic` class. Its bases are in `client.topic_metadata`.

topic                            the public class
topic_records, topic_reading     `write` and `read`
topic_writer                     places a single record, and seals its batch
table_rows, table_replica, stored_rows, stale_reads
                                 `get` and `items`, and the copy of a table that they share with SQL
field_search, value_maps         `find`, and the map from values to rows that SQL uses too
moments                          one moment of several topics
feed, topic_following            `read(follow=True)`
row_commits                      the loop that `update` and `transact` share
row_update, class_versions       `update`, and the fields that only other declarations know
table_update                     `update_all`
overwrites                       the changes that a row undoes if it is read with `get` and then sent
hidden_writes                    waiting for own writes that follow an open transaction on Apache Kafka
"""
