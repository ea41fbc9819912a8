import java.math.BigDecimal;
import java.sql.*;

/** Changes, queries and browses a table. The arguments are a URL, a user name and a password. */
public class JdbcClient {
  public static void main(String[] arguments) throws SQLException {
    try (Connection db = DriverManager.getConnection(arguments[0], arguments[1], arguments[2]);
        Statement statement = db.createStatement()) {
      DatabaseMetaData about = db.getMetaData();
      System.out.println(about.getDatabaseProductName());
      statement.execute("CREATE TABLE db.t (id BIGINT, name TEXT, price DECIMAL(9, 2))");
      statement.executeUpdate("INSERT INTO db.t VALUES (1, 'one', 1)");
      try (PreparedStatement insert = db.prepareStatement("INSERT INTO db.t VALUES (?, ?, ?)")) {
        insert.setLong(1, 2);
        insert.setString(2, "it's");
        insert.setBigDecimal(3, new BigDecimal("2.50"));
        System.out.println("inserted " + insert.executeUpdate());
      }
      try (PreparedStatement query = db.prepareStatement("SELECT * FROM db.t WHERE id > ?")) {
        query.setLong(1, 1);
        print(query.executeQuery(), "id", "name", "price");
      }
      System.out.println("transactions " + about.supportsTransactions());
      statement.execute("CREATE TABLE times (at TIMESTAMP, t TIME, d DATE)");
      try (PreparedStatement insert = db.prepareStatement("INSERT INTO times VALUES (?, ?, ?)");
          PreparedStatement update = db.prepareStatement("UPDATE times SET d = ? WHERE at = ?")) {
        insert.setTimestamp(1, Timestamp.valueOf("9999-01-02 03:04:05.678"));
        insert.setTime(2, Time.valueOf("03:04:05"));
        insert.setNull(3, Types.DATE);
        insert.executeUpdate();
        update.setDate(1, Date.valueOf("2026-01-02"));
        update.setTimestamp(2, Timestamp.valueOf("9999-01-02 03:04:05.678"));
        System.out.println("updated " + update.executeUpdate());
      }
      print(statement.executeQuery("SELECT concat_ws(' ', at, t, d) AS s FROM times"), "s");
      print(about.getTables(null, "d_", null, null), "TABLE_CAT", "TABLE_SCHEM", "TABLE_NAME");
      print(about.getColumns(null, "db", "t", null), "COLUMN_NAME", "TYPE_NAME");
      print(about.getPrimaryKeys(null, "db", "t"), "COLUMN_NAME");
      print(about.getImportedKeys(null, "db", "t"), "FKCOLUMN_NAME");
    }
  }

  private static void print(ResultSet rows, String... columns) throws SQLException {
    try (rows) {
      while (rows.next()) {
        String[] cells = new String[columns.length];
        for (int i = 0; i < cells.length; i++) cells[i] = rows.getString(columns[i]);
        System.out.println(String.join(" ", cells));
      }
    }
  }
}
