"""The producer: its public API and the path that records take to the brokers in this process.

The corresponding Kafka classes are named in parentheses.

    producer                   public API, argument handling and serializers (KafkaProducer)
      outgoing, checks         records in columnar form, and their validation
      topic_plan               the checks of one topic's records, which `write` shares
      expiry                   the warning about records that retention has already expired
      partitioner              chooses the partition of a record
      topic_buffer             the open batches of one topic; groups records by partition
    backend                    the interface between the producer and its implementations
      exclusion                one thread at a time closes, or begins or ends a transaction
      gate                     the check for a full buffer
    producer_batch             a batch and the futures of its records (ProducerBatch, FutureRecordMetadata)
      callbacks, awaiting      delivery callbacks and asyncio support
      failures                 error reporting for records that were not written
    committer                  sends a `Commit` in the caller's thread, without a producer
      attempts                 the ticket, the pauses and the deadline of a caller that has had a conflict

The implementations are `backends.local.accumulator` and `backends.kafka.producer`.
"""
