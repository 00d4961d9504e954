// Reads and writes framed Avro with Confluent's Java registry client, as Apache Flink bundles it.
//
//     java RegistryClient.java URL SUBJECT SCHEMA HEX
//
// Decodes HEX with the schema that it names, resolved to SCHEMA. Then doubles the field `id`, registers SCHEMA
// and prints three lines: the record that was read, the new bytes in hex, and the registry's error code for an
// incompatible schema.

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.util.HexFormat;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.avro.AvroSchema;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.CachedSchemaRegistryClient;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.exceptions.RestClientException;
import org.apache.flink.avro.shaded.org.apache.avro.Schema;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericDatumReader;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericDatumWriter;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericRecord;
import org.apache.flink.avro.shaded.org.apache.avro.io.DecoderFactory;
import org.apache.flink.avro.shaded.org.apache.avro.io.EncoderFactory;
import org.apache.flink.formats.avro.registry.confluent.ConfluentSchemaRegistryCoder;

public class RegistryClient {
    public static void main(String[] arguments) throws Exception {
        var client = new CachedSchemaRegistryClient(arguments[0], 100);
        var coder = new ConfluentSchemaRegistryCoder(arguments[1], client);
        var schema = new Schema.Parser().parse(arguments[2]);

        var input = new ByteArrayInputStream(HexFormat.of().parseHex(arguments[3]));
        var reader = new GenericDatumReader<GenericRecord>(coder.readSchema(input), schema);
        var record = reader.read(null, DecoderFactory.get().binaryDecoder(input, null));
        System.out.println(record);

        record.put("id", 2 * (Long) record.get("id"));
        var output = new ByteArrayOutputStream();
        coder.writeSchema(schema, output);
        new GenericDatumWriter<GenericRecord>(schema).write(record, EncoderFactory.get().directBinaryEncoder(output, null));
        System.out.println(HexFormat.of().formatHex(output.toByteArray()));

        try {
            client.register(arguments[1], new AvroSchema("\"string\""));
        } catch (RestClientException error) {
            System.out.println(error.getErrorCode());
        }
    }
}
