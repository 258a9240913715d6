import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

/**
 * Runs each line of stdin as a query at the JDBC URL in the first argument, and prints "ok VALUE" or
 * "error MESSAGE". Like a connection pool, it keeps its connection until a query fails.
 */
public final class JdbcClient {
    private final String url;
    private Connection connection;

    private JdbcClient(String url) {
        this.url = url;
    }

    public static void main(String[] arguments) throws IOException {
        var client = new JdbcClient(arguments[0]);
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String sql = input.readLine(); sql != null; sql = input.readLine()) {
            try {
                System.out.println("ok " + client.query(sql));
            } catch (SQLException error) {
                client.disconnect();
                System.out.println("error " + error.toString().replace('\n', ' '));
            }
        }
        client.disconnect();
    }

    private String query(String sql) throws SQLException {
        if (connection == null) {
            connection = DriverManager.getConnection(url);
        }
        try (Statement statement = connection.createStatement();
                ResultSet rows = statement.executeQuery(sql)) {
            return rows.next() ? rows.getString(1) : "";
        }
    }

    private void disconnect() {
        try {
            if (connection != null) {
                connection.close();
            }
        } catch (SQLException error) {
            System.err.println("could not close the connection: " + error);
        }
        connection = null;
    }
}
