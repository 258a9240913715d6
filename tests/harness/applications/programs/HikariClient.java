import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.concurrent.locks.LockSupport;
import javax.sql.DataSource;

/** Inserts rows through JDBC and HikariCP, with the pool's default settings. */
public final class HikariClient {
    private static final int WORKERS = 2;
    private static final long INTERVAL_NS = 200_000_000;
    private static final String TABLE = System.getenv("TABLE");
    private static final String INSERT = "INSERT INTO " + TABLE + " VALUES ('JDBC', ?, ?)";
    private static final String SELECT =
            "SELECT 1 FROM " + TABLE + " WHERE driver = 'JDBC' AND worker = ? AND number = ?";

    private HikariClient() {}

    public static void main(String[] arguments) {
        var config = new HikariConfig();
        config.setJdbcUrl(System.getenv("TARGET"));
        config.setUsername(System.getenv("PGUSER"));
        config.setPassword(System.getenv("PGPASSWORD"));
        var pool = new HikariDataSource(config);
        for (int index = 0; index < WORKERS; index++) {
            int worker = index;
            new Thread(() -> work(pool, worker)).start();
        }
    }

    private static void work(DataSource pool, int worker) {
        for (int number = 0; ; number++) {
            long start = System.nanoTime();
            String outcome = "ok";
            try {
                transact(pool, worker, number);
            } catch (SQLException error) {
                outcome = "error " + error.toString().replaceAll("\\s+", " ");
            }
            long end = System.nanoTime();
            System.out.println(worker + " " + number + " " + start + " " + end + " " + outcome);
            LockSupport.parkNanos(start + INTERVAL_NS - end);
        }
    }

    /** The pool rolls back a transaction that is open when its connection is returned. */
    private static void transact(DataSource pool, int worker, int number) throws SQLException {
        try (Connection connection = pool.getConnection()) {
            connection.setAutoCommit(number % 2 == 0);
            try (PreparedStatement insert = prepare(connection, INSERT, worker, number)) {
                insert.executeUpdate();
            }
            if (connection.getAutoCommit()) {
                return;
            }
            try (PreparedStatement select = prepare(connection, SELECT, worker, number);
                    ResultSet rows = select.executeQuery()) {
                if (!rows.next()) {
                    throw new SQLException("the transaction does not see its own row");
                }
            }
            connection.commit();
        }
    }

    private static PreparedStatement prepare(
            Connection connection, String sql, int worker, int number) throws SQLException {
        PreparedStatement statement = connection.prepareStatement(sql);
        statement.setInt(1, worker);
        statement.setInt(2, number);
        return statement;
    }
}
