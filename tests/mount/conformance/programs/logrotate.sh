# logrotate renames, compresses and truncates logs, and keeps as many as it should.
cd "$M"
mkdir logs
chmod 755 logs
cat > "$OUTSIDE/rotate" <<END
$M/logs/app.log {
    rotate 2
    compress
    delaycompress
    create 0640
    postrotate
        echo rotated
    endscript
}
$M/logs/held.log {
    rotate 1
    copytruncate
}
END
chmod 600 "$OUTSIDE/rotate"
exec 7>> logs/held.log
for round in 1 2 3 4; do
    echo "app $round" >> logs/app.log
    echo "held $round" >&7
    logrotate --force --state "$M/logs/state" "$OUTSIDE/rotate"
done
exec 7>&-
ls logs
stat --format=%a logs/app.log
cat logs/app.log.1 logs/held.log.1
zcat logs/app.log.2.gz
