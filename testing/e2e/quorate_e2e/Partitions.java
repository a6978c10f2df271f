import org.apache.kafka.clients.producer.internals.BuiltInPartitioner;

/** Reads one hexadecimal key per line, and prints the partition that KafkaProducer picks for it. */
void main(String[] arguments) {
    int partitions = Integer.parseInt(arguments[0]);
    for (String line = IO.readln(); line != null; line = IO.readln()) {
        byte[] key = HexFormat.of().parseHex(line);
        IO.println(BuiltInPartitioner.partitionForKey(key, partitions));
    }
}
