/* Sends positions over MQTT 5.0. Keeps them while the broker says that no alert is possible.
 *
 *     cc -std=gnu23 -o device device.c -lmosquitto -lm
 *     ./device HOST PORT REGION DEVICE [CA_FILE [USER PASSWORD]] < POSITIONS
 *
 * Standard input stands for the receiver: one position a line, in flat JSON, with `ts` in seconds
 * or milliseconds. Each position is in the file DEVICE.kept until the broker has acknowledged it.
 */

#include <err.h>
#include <fcntl.h>
#include <math.h>
#include <mosquitto.h>
#include <mqtt_protocol.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

constexpr char HOLD_S[] = "300";
enum { KEEP_ALIVE_S = 60, WAIT_MIN_S = 5, WAIT_MAX_S = 300, BATCH_MAX = 100, KEPT_MAX = 100000 };
/* With another broker, a position is dropped if it is this near to the last one that was sent. */
enum { PLAIN_M = 50, PLAIN_S = 300 };

/* The positions without a PUBACK, oldest first. The first `under_way` of them are sent. */
static char *kept[KEPT_MAX], path[256], new_path[256];
static int kept_count, under_way;
/* The last position that was sent, and the answer to it. */
static char *sent;
static int radius_m, time_s;
static bool is_plain, is_connected, is_ending;
static int longest_wait_s = WAIT_MIN_S;

/* Writes the positions from `first` on so that they survive a loss of power. */
static void store(const char *name, const char *mode, int first)
{
    FILE *file = fopen(name, mode);
    for (int at = first; file && at < kept_count; at++)
        fprintf(file, "%s\n", kept[at]);
    if (!file || fflush(file) || ferror(file) || fsync(fileno(file)) || fclose(file))
        err(1, "cannot write %s", name);
}

static void drop(int count)
{
    for (int at = 0; at < count; at++)
        free(kept[at]);
    kept_count -= count;
    memmove(kept, kept + count, kept_count * sizeof *kept);
    store(new_path, "w", 0);
    int folder = open(".", O_RDONLY);
    if (rename(new_path, path) || fsync(folder) || close(folder))
        err(1, "cannot replace %s", path);
}

/* One broken line would make the message with all kept positions unreadable. */
static bool is_whole_object(const char *line)
{
    const char *at = line + strspn(line, " ");
    int depth = *at == '{';
    for (bool is_in_text = false; depth && *++at;) {
        if (is_in_text && *at == '\\' && at[1])
            at++;
        else if (*at == '"')
            is_in_text = !is_in_text;
        else if (!is_in_text)
            depth += (*at == '{') - (*at == '}');
    }
    if (line[strspn(line, " ")] == '{' && *at == '}' && at[1 + strspn(at + 1, " ")] == '\0')
        return true;
    warnx("skipped a line that is no whole JSON object: %s", line);
    return false;
}

/* Keeps the next line of a file. Returns false at the end of the file. */
static bool read_line(FILE *file)
{
    char *line = nullptr;
    size_t size = 0;
    /* The power may have failed in the middle of the last stored line. */
    bool is_whole = getline(&line, &size, file) > 0 && (file == stdin || !feof(file));
    if (is_whole && strtok(line, "\r\n") && is_whole_object(line))
        kept[kept_count++] = line;
    else
        free(line);
    return is_whole;
}

/* The text from the value of a member on. A real device has these values before it writes JSON. */
static const char *member(const char *position, const char *quoted_name)
{
    const char *found = strstr(position, quoted_name);
    if (!found)
        return "";
    found += strlen(quoted_name);
    return found + strspn(found, ": ");
}

static double number(const char *position, const char *quoted_name)
{
    double value;
    return sscanf(member(position, quoted_name), "%lf", &value) == 1 ? value : NAN;
}

static double seconds(const char *position)
{
    double ts = number(position, "\"ts\"");
    return ts < 1e11 ? ts : ts / 1000;
}

static double distance_m(const char *a, const char *b)
{
    double lat_a = number(a, "\"lat\"") * M_PI / 180, lat_b = number(b, "\"lat\"") * M_PI / 180;
    double lon = (number(b, "\"lon\"") - number(a, "\"lon\"")) * M_PI / 180;
    double across = cos(lat_a) * cos(lat_b) * pow(sin(lon / 2), 2);
    return 2 * 6371009 * asin(sqrt(pow(sin((lat_b - lat_a) / 2), 2) + across));
}

static bool is_unchanged(const char *position, const char *quoted_name)
{
    const char *before = member(sent, quoted_name), *now = member(position, quoted_name);
    size_t length = *now == '"' ? strcspn(now + 1, "\"") + 2 : strcspn(now, ",}");
    return length ? strncmp(before, now, length) == 0 : *before == '\0';
}

/* A message without a time or a place is never quiet, because NAN fails each comparison. */
static bool is_quiet(const char *position)
{
    return sent && distance_m(sent, position) < radius_m
        && seconds(position) < seconds(sent) + time_s
        && (is_plain || time(nullptr) < seconds(sent) + time_s)
        && is_unchanged(position, "\"alarm\"") && is_unchanged(position, "\"ignition\"");
}

static void publish(struct mosquitto *client, const char *topic, int count)
{
    char *payload;
    size_t bytes;
    FILE *text = open_memstream(&payload, &bytes);
    for (int at = 0; text && at < count; at++)
        fprintf(text, "%s%s", at ? "," : count > 1 ? "[" : "", kept[at]);
    if (!text || fputs(count > 1 ? "]" : "", text) < 0 || fclose(text))
        err(1, "cannot make a message");
    mosquitto_property *properties = nullptr;
    mosquitto_property_add_string_pair(&properties, MQTT_PROP_USER_PROPERTY, "hold",
                                       is_ending ? "0" : HOLD_S);
    /* Without a PUBACK, the library sends the same bytes again over the next connection. */
    int result = mosquitto_publish_v5(client, nullptr, topic, bytes, payload, 1, false, properties);
    if (result == MOSQ_ERR_INVAL || result == MOSQ_ERR_NOMEM || result == MOSQ_ERR_OVERSIZE_PACKET)
        errx(1, "cannot publish to %s: %s", topic, mosquitto_strerror(result));
    under_way = count;
    mosquitto_property_free_all(&properties);
    free(payload);
}

static void send_if_due(struct mosquitto *client, const char *topic)
{
    while (is_plain && kept_count && is_quiet(kept[0]))
        drop(1);
    bool may_keep = !is_ending && kept_count < BATCH_MAX;
    for (int at = 0; may_keep && at < kept_count; at++)
        may_keep = is_quiet(kept[at]);
    if (kept_count && !may_keep)
        publish(client, topic, is_plain ? 1 : kept_count < BATCH_MAX ? kept_count : BATCH_MAX);
}

static void on_publish(struct mosquitto *, void *, int, int reason, const mosquitto_property *next)
{
    if (reason >= MQTT_RC_UNSPECIFIED)
        errx(1, "the broker has refused the positions: %s", mosquitto_reason_string(reason));
    is_plain = true, radius_m = PLAIN_M, time_s = PLAIN_S;
    char *name, *value;
    bool skips_first = false;
    while ((next = mosquitto_property_read_string_pair(next, MQTT_PROP_USER_PROPERTY, &name,
                                                       &value, skips_first))) {
        if (strcmp(name, "quiet") == 0 && sscanf(value, "%d,%d", &radius_m, &time_s) == 2)
            is_plain = false;
        free(name);
        free(value);
        skips_first = true;
    }
    free(sent);
    sent = strdup(kept[under_way - 1]);
    drop(under_way);
    under_way = 0;
}

static void on_connect(struct mosquitto *, void *, int reason)
{
    is_connected = reason == 0;
    if (is_connected)
        longest_wait_s = WAIT_MIN_S;
    else
        warnx("refused: %s", mosquitto_reason_string(reason));
    /* After a lost connection, the broker needs a position to know that the device is back. */
    is_plain = false, radius_m = 0, time_s = 0;
}

/* Serves the connection. Connects again after a random time, which grows with each failure:
 * otherwise a whole fleet would come back in the same second. */
static void serve(struct mosquitto *client)
{
    static time_t retry_at;
    if (time(nullptr) < retry_at)
        return;
    int result = retry_at ? mosquitto_reconnect(client) : mosquitto_loop(client, 0, 1);
    retry_at = 0;
    if (result != MOSQ_ERR_SUCCESS) {
        is_connected = false;
        retry_at = time(nullptr) + 1 + rand() % longest_wait_s;
        longest_wait_s = longest_wait_s * 2 < WAIT_MAX_S ? longest_wait_s * 2 : WAIT_MAX_S;
    }
}

static void run(struct mosquitto *client, const char *topic)
{
    /* poll would not see the lines in a buffer. */
    setbuf(stdin, nullptr);
    while (kept_count || !is_ending) {
        struct pollfd sources[] = {
            {.fd = is_ending || kept_count == KEPT_MAX ? -1 : STDIN_FILENO, .events = POLLIN},
            {.fd = is_connected ? mosquitto_socket(client) : -1, .events = POLLIN},
        };
        if (poll(sources, 2, 200) > 0 && sources[0].revents) {
            int first = kept_count;
            is_ending = !read_line(stdin);
            store(path, "a", first);
        }
        serve(client);
        if (is_connected && !under_way)
            send_if_due(client, topic);
    }
}

int main(int count, char **arguments)
{
    if (count != 5 && count != 6 && count != 8)
        errx(2, "usage: device HOST PORT REGION DEVICE [CA_FILE [USER PASSWORD]]");
    const char *region = arguments[3], *device = arguments[4];
    char topic[256];
    snprintf(topic, sizeof topic, "gps/%s/%s/position", region, device);
    snprintf(path, sizeof path, "%s.kept", device);
    snprintf(new_path, sizeof new_path, "%s.new", device);
    FILE *stored = fopen(path, "a+");
    while (stored && kept_count < KEPT_MAX && read_line(stored))
        continue;
    if (!stored || ferror(stored) || fclose(stored))
        err(1, "cannot read %s", path);
    drop(0);

    srand(time(nullptr) ^ getpid());
    mosquitto_lib_init();
    /* A device that only sends needs no session. To receive commands, use false, and give
     * mosquitto_connect_bind_v5 a session expiry. */
    bool clean_start = true;
    struct mosquitto *client = mosquitto_new(device, clean_start, nullptr);
    if (client == nullptr)
        err(1, "cannot make the client %s", device);
    mosquitto_int_option(client, MOSQ_OPT_PROTOCOL_VERSION, MQTT_PROTOCOL_V5);
    if (count > 5 && mosquitto_tls_set(client, arguments[5], nullptr, nullptr, nullptr, nullptr))
        errx(1, "cannot use the certificates in %s", arguments[5]);
    if (count > 6)
        mosquitto_username_pw_set(client, arguments[6], arguments[7]);
    mosquitto_connect_callback_set(client, on_connect);
    mosquitto_publish_v5_callback_set(client, on_publish);
    if (mosquitto_connect(client, arguments[1], atoi(arguments[2]), KEEP_ALIVE_S) != 0)
        warnx("cannot connect to %s yet", arguments[1]);
    run(client, topic);
    mosquitto_disconnect(client);
    mosquitto_destroy(client);
    mosquitto_lib_cleanup();
    return 0;
}
