import java.io.*;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import org.apache.kafka.common.utils.Exit;

/**
 * Runs Kafka's command line tools, one after the other in one JVM.
 *
 * <p>Each line of the input is a command: the name of a class in {@code org.apache.kafka.tools}, and its arguments, with tabs
 * in between. The response is what the command prints, each line after a space, and then its exit code.
 */
public class KafkaTools {
    /** Ends a command that calls {@code Exit.exit}. */
    static class Exited extends RuntimeException {
        Exited() { super(null, null, false, false); }
    }

    /** The exit code of the current command. Null: it has not called {@code Exit.exit} yet. */
    static Integer exitCode;

    public static void main(String[] args) throws Exception {
        PrintStream responses = System.out;
        Exit.Procedure exit = (code, message) -> {
            // Some tools catch the exception, and print and exit once more. Neither counts.
            if (exitCode == null) exitCode = code;
            print(OutputStream.nullOutputStream());
            throw new Exited();
        };
        Exit.setExitProcedure(exit);
        Exit.setHaltProcedure(exit);
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = commands.readLine()) != null;) {
            String[] words = line.split("\t", -1);
            ByteArrayOutputStream printed = new ByteArrayOutputStream();
            exitCode = null;
            print(printed);
            run(words[0], Arrays.copyOfRange(words, 1, words.length));
            printed.toString(StandardCharsets.UTF_8).lines().forEach(it -> responses.println(" " + it));
            responses.println(exitCode);
            responses.flush();
        }
    }

    /** Has commands print to this stream. */
    static void print(OutputStream to) {
        PrintStream stream = new PrintStream(to, true, StandardCharsets.UTF_8);
        System.setOut(stream);
        System.setErr(stream);
    }

    static Class<?> find(String tool) throws ClassNotFoundException {
        try {
            return Class.forName("org.apache.kafka.tools." + tool);
        } catch (ClassNotFoundException missing) {
            // Up to Kafka 4.4, ConfigCommand is here.
            return Class.forName("kafka.admin." + tool);
        }
    }

    static void run(String tool, String[] arguments) throws Exception {
        try {
            find(tool).getMethod("main", String[].class).invoke(null, (Object) arguments);
            if (exitCode == null) exitCode = 0;
        } catch (InvocationTargetException failed) {
            if (exitCode == null) {
                failed.getCause().printStackTrace();
                exitCode = 1;
            }
        }
    }
}
