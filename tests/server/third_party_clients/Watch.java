// Watches the data and the children of a znode, prints each event, and ends after both.

import java.util.concurrent.CountDownLatch;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZooKeeper;

public class Watch {
    public static void main(String[] arguments) throws Exception {
        var client = new ZooKeeper(arguments[0], 40_000, event -> System.out.println(event.getState()));
        var events = new CountDownLatch(2);
        Watcher watcher = event -> {
            if (event.getPath() != null) {
                System.out.println(event.getType());
                events.countDown();
            }
        };
        client.getData(arguments[1], watcher, null);
        client.getChildren(arguments[1], watcher);
        System.out.println("ready");
        events.await();
        System.exit(0);
    }
}
