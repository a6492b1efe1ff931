package display

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"time"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// Printable returns a key or a value, escaped for display on one line of a terminal.
func Printable(b []byte) string { return terminal.EscapeLine(string(b)) }

// Shorten truncates a value so that it fits on one line.
func Shorten(b []byte) string {
	const most = 60
	s := Printable(b[:min(len(b), 4*most)])
	if n := utf8.RuneCountInString(s); n > most || len(b) > 4*most {
		return string([]rune(s)[:min(n, most)]) + "…"
	}
	return s
}

// FormatTime formats milliseconds since 1970 as local time.
func FormatTime(ms int64) string {
	if ms == 0 {
		return "-"
	}
	return time.UnixMilli(ms).Format(time.DateTime)
}

// FormatLag formats a delay, such as "0.2s" or "5m3s".
func FormatLag(seconds float64) string {
	if seconds < 10 {
		return fmt.Sprintf("%.1fs", seconds)
	}
	return time.Duration(seconds * float64(time.Second)).Round(time.Second).String()
}

// FormatLease formats a lease ID as etcdctl does.
func FormatLease(id int64) string {
	if id == 0 {
		return "-"
	}
	return strconv.FormatUint(uint64(id), 16)
}

// keyJSON is a key in etcdctl's JSON format. Byte slices are encoded in base64.
type keyJSON struct {
	Key            []byte `json:"key"`
	CreateRevision int64  `json:"create_revision,omitempty"`
	ModRevision    int64  `json:"mod_revision"`
	Version        int64  `json:"version,omitempty"`
	Value          []byte `json:"value,omitempty"`
	Lease          int64  `json:"lease,omitempty"`
	// Deleted marks a tombstone. This field is an addition to etcdctl's JSON format.
	Deleted bool `json:"deleted,omitempty"`
}

// WriteJSON writes a key and its value as JSON.
func WriteJSON(out io.Writer, kv *mvccpb.KeyValue) error {
	return json.NewEncoder(out).Encode(keyJSON{
		Key: kv.Key, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
		Value: kv.Value, Lease: kv.Lease, Deleted: kv.Version == 0,
	})
}
