# Python and Java map a file, read it, change it through the mapping, and read the changes back.
cat > "$OUTSIDE/Map.java" <<'END'
import java.nio.*;
import java.nio.channels.FileChannel;
import java.nio.channels.FileChannel.MapMode;
import java.nio.file.*;

class Map {
    public static void main(String[] arguments) throws Exception {
        Path path = Path.of(arguments[0]);
        Files.writeString(path, "written by java");
        try (var channel = FileChannel.open(path, StandardOpenOption.READ, StandardOpenOption.WRITE)) {
            var map = channel.map(MapMode.READ_WRITE, 0, channel.size());
            byte[] bytes = new byte[map.remaining()];
            map.get(bytes);
            System.out.println(new String(bytes));
            map.put(0, (byte) 'W');
            map.force();
        }
        System.out.println(Files.readString(path));
    }
}
END
cat > "$OUTSIDE/map.py" <<'END'
import mmap, sys
path = sys.argv[1]
with open(path, 'wb') as file:
    file.write(b'written by python' * 1000)
with open(path, 'r+b') as file, mmap.mmap(file.fileno(), 0) as map:
    print(map[:17], map.find(b'python', 9000))
    map[0:7] = b'CHANGED'
    map.flush()
with open(path, 'rb') as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as map:
    print(map[:17], len(map))
END
cd "$M"
/usr/bin/python3 "$OUTSIDE/map.py" by-python
head --bytes=17 "$N/by-python"
echo
if [ "$SIZE" -gt 1 ]; then
    java "$OUTSIDE/Map.java" by-java
    cat "$N/by-java"
fi
