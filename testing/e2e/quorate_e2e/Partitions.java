import java.util.HexFormat;
import java.util.Scanner;
import org.apache.kafka.clients.producer.internals.BuiltInPartitioner;

/** Reads one hexadecimal key per line, and prints the partition that KafkaProducer picks for it. */
class Partitions {
    public static void main(String[] arguments) {
        int partitions = Integer.parseInt(arguments[0]);
        Scanner input = new Scanner(System.in);
        while (input.hasNextLine()) {
            byte[] key = HexFormat.of().parseHex(input.nextLine());
            System.out.println(BuiltInPartitioner.partitionForKey(key, partitions));
        }
    }
}
