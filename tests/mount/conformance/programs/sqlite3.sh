# Two processes write a database in each journal mode, with a write-ahead log one after the other. Every row
# is there, and the database is intact.
cd "$M"
for mode in delete truncate persist wal; do
    echo "PRAGMA journal_mode=$mode; CREATE TABLE t(writer, n);" | sqlite3 "$mode.db"
    for writer in 1 2; do
        {
            echo '.timeout 60000'
            for number in $(seq $((20 * SIZE))); do
                echo "BEGIN IMMEDIATE; INSERT INTO t VALUES($writer, $number); COMMIT;"
            done
        } | sqlite3 "$mode.db" &
        [ "$mode" != wal ] || wait
    done
    wait
    sqlite3 "$mode.db" 'PRAGMA integrity_check; SELECT writer, count(*), sum(n) FROM t GROUP BY writer;'
    sqlite3 "$mode.db" 'BEGIN; DELETE FROM t; ROLLBACK; SELECT count(*) FROM t; VACUUM;'
done
ls
