import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;

/** Runs each argument as Spark SQL, and prints the rows. Settings are system properties. */
class RunSql {
  public static void main(String[] statements) throws Exception {
    try (SparkSession spark = SparkSession.builder().getOrCreate()) {
      for (String statement : statements) {
        for (Row row : spark.sql(statement).collectAsList()) {
          System.out.println("row " + row.mkString(","));
        }
      }
    }
  }
}
