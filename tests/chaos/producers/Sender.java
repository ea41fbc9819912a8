import java.io.BufferedReader;
import java.io.FileReader;
import java.io.InputStreamReader;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Sends a record for each line "TOPIC PARTITION KEY SIZE" of its input, and prints "KEY OFFSET" or
 * "KEY ERROR" when it knows the outcome. Its argument is a file with the producer's settings.
 */
public class Sender {
    public static void main(String[] arguments) throws Exception {
        Properties settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new ByteArraySerializer())) {
            for (String line; (line = input.readLine()) != null; ) {
                String[] words = line.split(" ");
                byte[] value = new byte[Integer.parseInt(words[3])];
                producer.send(
                        new ProducerRecord<>(words[0], Integer.valueOf(words[1]), words[2], value),
                        (stored, error) -> System.out.println(
                                words[2] + " " + (error == null ? stored.offset() : error.getClass().getSimpleName())));
            }
        }
    }
}
