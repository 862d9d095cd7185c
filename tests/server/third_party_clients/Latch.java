// Leads with Curator's LeaderLatch, and prints each change of the connection and the leadership.

import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.retry.RetryOneTime;

public class Latch {
    public static void main(String[] arguments) throws Exception {
        var client = CuratorFrameworkFactory.newClient(arguments[0], new RetryOneTime(100));
        client.getConnectionStateListenable().addListener((own, state) -> System.out.println(state));
        client.start();
        var latch = new LeaderLatch(client, "/latch");
        latch.start();
        latch.await();
        System.out.println("ready");
        while (!Files.exists(Path.of("end"))) {
            assert latch.hasLeadership();
            Thread.sleep(5);
        }
        client.setData().forPath("/latch");
        System.exit(0);
    }
}
