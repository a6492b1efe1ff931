package jsonapi

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// freeClaim is a Claim that never waits.
type freeClaim struct{}

func (freeClaim) Await(context.Context, []byte, int, int) error { return nil }
func (freeClaim) Keep(int)                                      {}
func (freeClaim) Release()                                      {}

func bodyOf(text string) *body {
	return &body{
		ReadCloser: io.NopCloser(strings.NewReader(text)), claim: freeClaim{}, evictor: new(evictor), maxBytes: 4 << 20, length: int64(len(text)),
	}
}

// usualTexts must take the fast path, as one of the messages.
var usualTexts = []string{
	`{}`,
	` { "key" : "aw==", "value":"", "lease": 7, "prevKv": true, "ignore_value": false }` + "\n",
	`{"key":"aw==","range_end":"AA==","limit":"-5","sort_order":"DESCEND"}`,
	`{"compare":[{"key":"aw==","target":"MOD","mod_revision":"0"}],"success":[{"request_put":{"key":"aw=="}},{"requestTxn":{}}],"failure":[]}`,
	`{"create_request":{"filters":["NOPUT","NODELETE"]}}`,
	`{"name":"root","password":"a b"}`,
	`{"header":{"revision":"3"},"events":[{"type":"DELETE","kv":{"key":"aw==","mod_revision":"3"}},{}],"cancel_reason":"x"}`,
}

// Each text gives the same message or error as with protojson, and each message the same text.
func FuzzMarshaler(f *testing.F) {
	for _, text := range append([]string{
		" ", `null`, `[]`, `{`, `{"key`, `{"key":"aw==`, `{"key":"aw==",}`, `{"key":"aw=="}x`, `{"key":"aw=="}{}`, `{"key":"aw"}`, `{"key":"-_-_"}`,
		`{"key":"aw==","key":"aw=="}`, `{"prev_kv":false,"prevKv":true}`, "{\"key\":\"aw\n==\"}", `{"key":"a\/=="}`, `{"key":null}`, `{"other":[1]}`,
		`{"lease":07}`, `{"lease":"+7"}`, `{"lease":7e1}`, `{"lease":7.0}`, `{"lease":-0}`, `{"lease":""}`, `{"lease":"`, `{"lease":"7`, `{"lease":}`,
		`{"lease":9223372036854775808}`, `{"prev_kv":truex}`, `{"prev_kv":"true"}`, `{"sort_order":2}`, `{"sort_order":9}`, `{"sort_order":"UP"}`,
		`{"compare":[{"version":0,"lease":0}]}`, `{"compare":[null]}`, `{"compare":[{},]}`, `{"name":"a\"b"}`, `{"name":"<é>"}`, "{\"name\":\"\xff\"}",
		`{"header":{"cluster_id":"18446744073709551615"}}`, `{"create_request":{"filters":[1,"x"]}}`, `"a"`, `7`, `}`, `{"a":[}]`,
		strings.Repeat(`{"success":[{"request_txn":`, 40) + `{}` + strings.Repeat(`}]}`, 40),
		`{"value":"` + strings.Repeat("AAAA", 10_000) + `"}`,
	}, usualTexts...) {
		f.Add(text)
	}
	m := newMarshaler()
	f.Fuzz(func(t *testing.T, text string) {
		for _, got := range newMessages() {
			want := proto.Clone(got)
			wantErr := m.HTTPBodyMarshaler.NewDecoder(strings.NewReader(text)).Decode(want)
			require.Equal(t, fmt.Sprint(wantErr), fmt.Sprint(m.NewDecoder(bodyOf(text)).Decode(got)))
			if wantErr != nil {
				continue
			}
			require.True(t, proto.Equal(want, got), "%v, not %v", got, want)
			for _, v := range []any{got, map[string]any{"result": got}, map[string]proto.Message{"error": got}} {
				// protojson adds spaces at random.
				require.Equal(t, compact(t, m.HTTPBodyMarshaler.Marshal, v), compact(t, m.Marshal, v))
			}
		}
	})
}

func newMessages() []proto.Message {
	return []proto.Message{
		new(pb.PutRequest), new(pb.RangeRequest), new(pb.TxnRequest), new(pb.AuthenticateRequest), new(pb.WatchRequest), new(pb.WatchResponse),
	}
}

func compact(t *testing.T, marshal func(any) ([]byte, error), v any) string {
	t.Helper()
	text, err := marshal(v)
	require.NoError(t, err)
	var b bytes.Buffer
	require.NoError(t, json.Compact(&b, text))
	return b.String()
}

func TestUsualTextsAreFast(t *testing.T) {
	for _, text := range usualTexts {
		isFast := false
		for _, m := range newMessages() {
			if decodeFast([]byte(text), m) {
				_, isFast = encodeFast(m)
			}
		}
		require.True(t, isFast, text)
	}
}

func TestLargeValuesAreNotCopiedOften(t *testing.T) {
	const valueBytes = 1 << 20
	body := bodyOf(`{"value":"` + base64.StdEncoding.EncodeToString(make([]byte, valueBytes)) + `"}`)
	allocated := func() int {
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int(stats.TotalAlloc)
	}
	m := newMarshaler()
	var r pb.PutRequest
	before := allocated()
	require.NoError(t, m.NewDecoder(body).Decode(&r))
	require.Less(t, allocated()-before, 5*valueBytes)
	before = allocated()
	_, err := m.Marshal(&r)
	require.NoError(t, err)
	require.Less(t, allocated()-before, 2*valueBytes)
}

// A stream is split at the same places however it arrives.
func TestStreamIsSplitIntoMessages(t *testing.T) {
	names := []string{"a", `}"{`, `\`, `\"\\`, strings.Repeat("[", 3*headBytes), "b"}
	var text strings.Builder
	for _, name := range names {
		fmt.Fprintf(&text, `{"other":[{}],"name":%q} `, name)
	}
	for _, r := range []io.Reader{strings.NewReader(text.String()), iotest.OneByteReader(strings.NewReader(text.String()))} {
		b := bodyOf("")
		b.ReadCloser = io.NopCloser(r)
		b.isStream = true
		d := newMarshaler().NewDecoder(b)
		var got pb.AuthenticateRequest
		for _, name := range names {
			require.NoError(t, d.Decode(&got))
			require.Equal(t, name, got.Name)
			require.LessOrEqual(t, cap(b.rest), headBytes)
		}
		require.ErrorIs(t, d.Decode(&got), io.EOF)
	}
}
