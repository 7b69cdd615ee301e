import java.io.FileNotFoundException;
import org.HdrHistogram.Histogram;
import org.HdrHistogram.HistogramLogReader;

/** Prints the totals of an interval log as JSON. */
final class IntervalLog {
  private IntervalLog() {}

  public static void main(String[] args) throws FileNotFoundException {
    Histogram endToEnd = new Histogram(3);
    Histogram receipts = new Histogram(3);
    try (HistogramLogReader reader = new HistogramLogReader(args[0])) {
      for (Histogram interval; (interval = (Histogram) reader.nextIntervalHistogram()) != null; ) {
        ("receipt".equals(interval.getTag()) ? receipts : endToEnd).add(interval);
      }
    }
    double seconds = (endToEnd.getEndTimeStamp() - endToEnd.getStartTimeStamp()) / 1e3;
    System.out.println(
        "{\"seconds\":" + seconds + ",\"end_to_end\":" + json(endToEnd) + ",\"publish_receipt\":" + json(receipts) + "}");
  }

  private static String json(Histogram histogram) {
    return "{\"count\":" + histogram.getTotalCount() + ",\"max\":" + histogram.getMaxValue() + "}";
  }
}
