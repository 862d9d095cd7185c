// Writes with Curator five times a second. Prints the longest time without a write so far, in seconds, after each.

import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryForever;

public class Writer {
    public static void main(String[] arguments) throws Exception {
        var client = CuratorFrameworkFactory.newClient(arguments[0], new RetryForever(200));
        client.start();
        client.create().orSetData().forPath("/curator");
        long last = System.nanoTime(), longest = 0;
        while (true) {
            client.setData().forPath("/curator");
            long now = System.nanoTime();
            longest = Math.max(longest, now - last);
            last = now;
            System.out.println(longest / 1_000_000_000);
            Thread.sleep(200);
        }
    }
}
