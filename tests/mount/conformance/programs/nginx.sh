# nginx serves from the mount, and takes a configuration that another machine has replaced.
cd "$M"
mkdir www
echo first > www/index.html
configure() {
    cat > "$N/nginx.conf.new" <<END
daemon on;
user $(id --user --name) $(id --group --name);
pid $OUTSIDE/pid;
error_log $OUTSIDE/error;
events {}
http {
    access_log off;
    $(for use in client_body proxy fastcgi uwsgi scgi; do echo "${use}_temp_path $OUTSIDE/$use;"; done)
    server {
        listen unix:$OUTSIDE/socket;
        root $M/www;
        location /version { return 200 "$1\n"; }
    }
}
END
    mv "$N/nginx.conf.new" "$N/nginx.conf"
}
get() {
    /usr/bin/python3 - "$OUTSIDE/socket" "$1" <<'END'
import http.client, socket, sys
connection = http.client.HTTPConnection('localhost')
connection.sock = socket.socket(socket.AF_UNIX)
connection.sock.connect(sys.argv[1])
connection.request('GET', sys.argv[2])
print(connection.getresponse().read().decode(), end='')
END
}
configure 1
nginx=(nginx -e "$OUTSIDE/error" -c "$M/nginx.conf")
"${nginx[@]}"
trap '"${nginx[@]}" -s quit' EXIT
get /version
get /index.html
echo second > "$N/www/index.html"
configure 2
until [ "$(cat "$M/www/index.html")" = second ] && grep --quiet '"2' "$M/nginx.conf"; do sleep 0.01; done
get /index.html
"${nginx[@]}" -s reload
# The old worker may answer a later request too, until it has ended.
until version=$(get /version) && [ "$version" != 1 ]; do sleep 0.01; done
echo "$version"
