# shellcheck shell=bash
# nginx keeps a page open, while another machine publishes shorter and longer ones.
echo 'the first page' > "$M/page"
cat > "$OUTSIDE/nginx.conf" <<END
user $(id --user --name) $(id --group --name);
pid $OUTSIDE/pid;
events {}
http {
    access_log off;
    $(for use in client_body proxy fastcgi uwsgi scgi; do echo "${use}_temp_path $OUTSIDE/$use;"; done)
    server {
        listen unix:$OUTSIDE/socket;
        open_file_cache_valid 1h;
        location /read/ { alias $M/; open_file_cache max=9 inactive=1h; }
        location /send/ { alias $M/; open_file_cache max=9 inactive=1h; sendfile on; }
        location /check/ { alias $M/; open_file_cache max=9 inactive=1h; open_file_cache_valid 0; }
    }
}
END
nginx=(nginx -e "$OUTSIDE/error" -c "$OUTSIDE/nginx.conf")
"${nginx[@]}"
trap '"${nginx[@]}" -s quit' EXIT
for next in short 'a page that is longer than the first' last; do
    /usr/bin/python3 - "$OUTSIDE/socket" <<'END'
import http.client, socket, sys
for way in 'check', 'read', 'send':
    connection = http.client.HTTPConnection('localhost')
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(sys.argv[1])
    connection.request('GET', f'/{way}/page')
    response = connection.getresponse()
    print(way, response.status, response.read())
END
    echo "$next" > "$N/next"
    mv "$N/next" "$N/page"
    sync -d "$M"
done
