import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;

/** Checks a table of principal rules with Kafka's own code. The head of the table explains its format. */
public class PrincipalRules {
    public static void main(String[] arguments) throws IOException {
        String rules = "";
        int checked = 0;
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            if (line.startsWith("rules ")) {
                rules = line.substring("rules ".length());
            } else if (!line.isEmpty() && !line.startsWith("#")) {
                // The last part is the name that Kafka makes.
                String[] parts = line.split(" => | <> ");
                String found = userOf(rules, parts[0]);
                if (!found.equals(parts[parts.length - 1])) {
                    System.out.println(rules + ": " + line + ", but Kafka makes " + found);
                }
                checked++;
            }
        }
        System.out.println(checked + " checked");
    }

    private static String userOf(String rules, String distinguishedName) {
        try {
            String user = SslPrincipalMapper.fromRules(rules).getName(distinguishedName);
            return user.isEmpty() ? "(empty)" : user;
        } catch (IOException noMatchingRule) {
            return "(none)";
        } catch (IllegalArgumentException | IndexOutOfBoundsException wrongRule) {
            return "(invalid)";
        }
    }
}
