package display

import (
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// WriteYAML writes kv's value as a YAML document, decoding it if it is a Kubernetes object. The key, revisions and
// lease appear as YAML comments.
func WriteYAML(out io.Writer, kv *mvccpb.KeyValue, keysOnly bool) error {
	summary := fmt.Sprintf("revision %d, created at %d, version %d", kv.ModRevision, kv.CreateRevision, kv.Version)
	if kv.Version == 0 {
		summary = fmt.Sprintf("revision %d, deleted", kv.ModRevision)
	} else if kv.Lease != 0 {
		summary += ", lease " + FormatLease(kv.Lease)
	}
	if _, err := fmt.Fprintf(out, "---\n# %s\n# %s\n", Printable(kv.Key), summary); err != nil {
		return err
	}
	if keysOnly || kv.Version == 0 {
		return nil
	}
	_, err := out.Write(valueYAML(kv.Value))
	return err
}

// valueYAML converts a stored value to YAML. Anything but a Kubernetes object becomes "value: TEXT" or
// "binary: BASE64".
func valueYAML(value []byte) []byte {
	obj, err := objects.Decode(value)
	note := ""
	if err != nil && !errors.Is(err, objects.ErrNotObject) {
		note = "# " + terminal.EscapeLine(err.Error()) + "\n"
	}
	if obj != nil {
		if doc, err := terminal.YAML(obj.Object); err == nil {
			return append(doc, note...)
		}
	}
	plain := map[string]any{"binary": value}
	if utf8.Valid(value) {
		plain = map[string]any{"value": string(value)}
	}
	doc, err := terminal.YAML(plain)
	if err != nil {
		return []byte("# cannot convert to YAML: " + terminal.EscapeLine(err.Error()) + "\n")
	}
	return append([]byte(note), doc...)
}
