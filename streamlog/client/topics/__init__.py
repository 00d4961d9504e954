"""The `Topic` class. Its bases are in `client.topic_metadata`.

topic                            the public class
topic_records, topic_reading     `write` and `read`
table_rows, table_replica, stored_rows, stale_reads
                                 `get` and `items`, and the copy of a table that they share with SQL
feed, topic_following            `read(follow=True)`
attempts                         the pauses and the deadline of `update` and `transact`
row_update, class_versions       `update`, and the fields that only other declarations know
overwrites                       the changes that a row undoes if it is read with `get` and then sent
hidden_writes                    waiting for own writes that follow an open transaction on Apache Kafka
"""
