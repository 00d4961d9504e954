// kafkajs behind the calls of program.py: one line of JSON asks, one answers.
"use strict";

const readline = require("node:readline");
const zlib = require("node:zlib");
const { CompressionCodecs, CompressionTypes, ConfigResourceTypes, Kafka, logLevel } = require("kafkajs");
const Lz4 = require("@2l/kafkajs-lz4");
const snappy = require("kafkajs-snappy");

CompressionCodecs[CompressionTypes.Snappy] = snappy;
CompressionCodecs[CompressionTypes.LZ4] = new (Lz4.default || Lz4)().codec;
CompressionCodecs[CompressionTypes.ZSTD] = () => ({
  compress: (encoder) => zlib.zstdCompressSync(encoder.buffer),
  decompress: (buffer) => zlib.zstdDecompressSync(buffer),
});
const CODECS = { none: "None", gzip: "GZIP", snappy: "Snappy", lz4: "LZ4", zstd: "ZSTD" };
const TOPIC_ALREADY_EXISTS = 36;

class Absent extends Error {}

const bytes = (text) => (text === null ? null : Buffer.from(text, "latin1"));
const text = (data) => (data === null || data === undefined ? null : Buffer.from(data).toString("latin1"));
const kafka = (servers) =>
  new Kafka({
    brokers: servers.split(","),
    logLevel: logLevel.NOTHING,
    retry: { initialRetryTime: 50, retries: 6 },
  });

class Producer {
  static async make(servers, compression, idempotent, transactionalId) {
    const made = new Producer();
    made.compression = CompressionTypes[CODECS[compression]];
    made.producer = kafka(servers).producer({
      idempotent: idempotent || transactionalId !== null,
      transactionalId: transactionalId || undefined,
      maxInFlightRequests: transactionalId === null ? undefined : 1,
    });
    await made.producer.connect();
    // Only its first transaction takes the id over from whoever had it.
    if (transactionalId !== null) made.first = await made.producer.transaction();
    return made;
  }

  async send(topic, asked) {
    const messages = asked.map(([value, key, headers, partition, timestamp]) => {
      const message = { value: bytes(value), key: bytes(key), headers: {} };
      for (const [name, data] of headers) {
        if (data === null) throw new Absent("kafkajs cannot encode a header without a value");
        (message.headers[name] ||= []).push(bytes(data));
      }
      if (partition !== null) message.partition = partition;
      if (timestamp !== null) message.timestamp = String(timestamp);
      return message;
    });
    const sender = this.transaction || this.producer;
    const sent = await sender.send({ topic, acks: -1, compression: this.compression, messages });
    // It tells the first offset of each partition; what has no partition of its own went to the only one there is.
    const next = new Map(sent.map((one) => [one.partition, Number(one.baseOffset)]));
    return messages.map((message) => {
      const partition = message.partition ?? sent[0].partition;
      const offset = next.get(partition);
      next.set(partition, offset + 1);
      return [partition, offset];
    });
  }

  async begin() {
    this.transaction = this.first || (await this.producer.transaction());
    this.first = null;
  }

  async commit() {
    await this.transaction.commit();
    this.transaction = null;
  }

  async abort() {
    await this.transaction.abort();
    this.transaction = null;
  }

  async send_offsets(number) {
    const consumer = objects[number - 1];
    const topics = consumer
      .positions()
      .map(({ topic, partition, offset }) => ({ topic, partitions: [{ partition, offset }] }));
    await this.transaction.sendOffsets({ consumerGroupId: consumer.group, topics });
  }

  async close() {
    await this.producer.disconnect();
  }
}

class Consumer {
  static async make(servers, topics, group, instanceId, readCommitted) {
    if (instanceId !== null) throw new Absent("kafkajs has no static members");
    const made = new Consumer();
    Object.assign(made, { group, waiting: [], next: new Map(), assigned: [], wake: () => {} });
    made.admin = kafka(servers).admin();
    await made.admin.connect();
    if (!topics.length) return made;
    made.consumer = kafka(servers).consumer({
      groupId: group,
      sessionTimeout: 6000,
      heartbeatInterval: 100,
      maxWaitTimeInMs: 100,
      readUncommitted: !readCommitted,
    });
    made.consumer.on(made.consumer.events.GROUP_JOIN, ({ payload }) => {
      made.assigned = Object.entries(payload.memberAssignment).flatMap(([topic, partitions]) =>
        partitions.map((partition) => [topic, partition]),
      );
    });
    await made.consumer.connect();
    await made.consumer.subscribe({ topics, fromBeginning: true });
    await made.consumer.run({
      autoCommit: false,
      eachMessage: async ({ topic, partition, message }) => {
        made.waiting.push([topic, partition, message]);
        made.wake();
      },
    });
    return made;
  }

  async assign() {
    throw new Absent("kafkajs consumers are always members of a group");
  }

  async poll(timeoutMs) {
    if (!this.waiting.length) {
      let timer;
      await new Promise((resolve) => {
        this.wake = resolve;
        timer = setTimeout(resolve, timeoutMs);
      });
      clearTimeout(timer);
    }
    return this.waiting.splice(0).map(([topic, partition, message]) => {
      const offset = Number(message.offset);
      this.next.set(JSON.stringify([topic, partition]), offset + 1);
      const headers = Object.entries(message.headers || {}).flatMap(([name, values]) =>
        [values].flat().map((value) => [name, text(value)]),
      );
      return [topic, partition, offset, text(message.key), text(message.value), headers, Number(message.timestamp)];
    });
  }

  positions() {
    return [...this.next].map(([place, offset]) => {
      const [topic, partition] = JSON.parse(place);
      return { topic, partition, offset: String(offset) };
    });
  }

  async assignment() {
    return this.assigned;
  }

  async commit() {
    await this.consumer.commitOffsets(this.positions());
  }

  async committed([topic, partition]) {
    return committedOffset(this.admin, this.group, topic, partition);
  }

  async offset_at([topic, partition], timestamp) {
    // It answers with the end where there is no record that young.
    const end = (await this.admin.fetchTopicOffsets(topic)).find((one) => one.partition === partition).high;
    const found = await this.admin.fetchTopicOffsetsByTimestamp(topic, timestamp);
    const offset = found.find((one) => one.partition === partition).offset;
    return offset === end ? null : Number(offset);
  }

  async close() {
    if (this.consumer) await this.consumer.disconnect();
    await this.admin.disconnect();
    this.consumer = null;
  }
}

async function committedOffset(admin, groupId, topic, partition) {
  const [found] = await admin.fetchOffsets({ groupId, topics: [topic] });
  const offset = Number(found.partitions.find((one) => one.partition === partition).offset);
  return offset < 0 ? null : offset;
}

class Admin {
  static async make(servers) {
    const made = new Admin();
    made.admin = kafka(servers).admin();
    await made.admin.connect();
    return made;
  }

  async create_topic(topic, numPartitions, config) {
    const configEntries = Object.entries(config).map(([name, value]) => ({ name, value }));
    const isNew = await this.admin.createTopics({ topics: [{ topic, numPartitions, configEntries }] });
    if (!isNew) throw Object.assign(new Error("it is there already"), { code: TOPIC_ALREADY_EXISTS });
  }

  async delete_topic(topic) {
    await this.admin.deleteTopics({ topics: [topic] });
  }

  async topics() {
    return this.admin.listTopics();
  }

  async leaders(topic) {
    const { topics } = await this.admin.fetchTopicMetadata({ topics: [topic] });
    return topics[0].partitions.map((one) => [one.partitionId, one.leader]);
  }

  async brokers() {
    return (await this.admin.describeCluster()).brokers.map((broker) => broker.nodeId);
  }

  async add_partitions(topic, count) {
    await this.admin.createPartitions({ topicPartitions: [{ topic, count }] });
  }

  async config(name) {
    const resources = [{ type: ConfigResourceTypes.TOPIC, name }];
    const { resources: found } = await this.admin.describeConfigs({ resources, includeSynonyms: false });
    return Object.fromEntries(found[0].configEntries.map((entry) => [entry.configName, entry.configValue]));
  }

  async set_config(topic, name, value) {
    const resource = { type: ConfigResourceTypes.TOPIC, name: topic, configEntries: [{ name, value }] };
    await this.admin.alterConfigs({ validateOnly: false, resources: [resource] });
  }

  async delete_records([topic, partition], before) {
    await this.admin.fetchTopicOffsets(topic); // else it does not know the leader
    await this.admin.deleteTopicRecords({ topic, partitions: [{ partition, offset: String(before) }] });
    const found = await this.admin.fetchTopicOffsets(topic);
    return Number(found.find((one) => one.partition === partition).low);
  }

  async groups() {
    return (await this.admin.listGroups()).groups.map((group) => group.groupId);
  }

  async group(name) {
    const { groups } = await this.admin.describeGroups([name]);
    return [groups[0].state, groups[0].members.length];
  }

  async delete_group(name) {
    await this.admin.deleteGroups([name]);
  }

  async group_offset(name, [topic, partition]) {
    return committedOffset(this.admin, name, topic, partition);
  }

  async end_offset([topic, partition]) {
    const found = await this.admin.fetchTopicOffsets(topic);
    return Number(found.find((one) => one.partition === partition).high);
  }

  async close() {
    await this.admin.disconnect();
  }
}

const KINDS = { admin: Admin, producer: Producer, consumer: Consumer };
const objects = [];

async function answer({ on, call, with: given }) {
  if (on) return (await objects[on - 1][call](...given)) ?? null;
  if (call === "close") {
    for (const one of objects.splice(0).reverse()) await one.close();
    return null;
  }
  return objects.push(await KINDS[call].make(...given));
}

function code(error) {
  if (error.groups) return error.groups[0].errorCode; // of a group that cannot be deleted
  if (error.errors) return code(error.errors[0]); // of several topics
  return error.code ?? (error.cause ? code(error.cause) : -1);
}

(async () => {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    let said;
    try {
      said = { result: await answer(JSON.parse(line)) };
    } catch (error) {
      said = error instanceof Absent ? { absent: error.message } : { error: [code(error), String(error.stack)] };
    }
    process.stdout.write(JSON.stringify(said) + "\n");
  }
  process.exit(0);
})();
