package console

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
)

type objectPage struct {
	problem
	Key, Folder               string
	Create, Mod, Version      int64
	Lease                     string
	Bytes                     int64
	Kind, Text, ManagedFields string
	// Note explains why the value is unreadable or only partly readable.
	Note string
	// Redacted is set if the page hides the value. IsSecret is set if the value is a secret.
	Redacted, IsSecret bool
	Truncated          bool
	// ModifiedMillis is the time of the last write. CreatedMillis is the creation time. Both are Unix milliseconds, or
	// 0 if unknown.
	ModifiedMillis, CreatedMillis int64
	// RestoreCommand is the command that restores this version.
	RestoreCommand string
	Moment         pageMoment
}

func (c *console) object(r *http.Request) (string, any, error) {
	key := r.URL.Query().Get("key")
	p := &objectPage{Key: key, Folder: folderOf(key)}
	err := c.fillObject(r, p)
	if err != nil && !p.Moment.isNow() && callerOf(r).MayRead([]byte(key), nil) { // Another moment may help, so keep the form.
		err = p.capture(err)
	}
	return c.shortKey(key), p, err
}

func (c *console) fillObject(r *http.Request, p *objectPage) (err error) {
	key := p.Key
	if p.Moment, err = c.parsePageMoment(r, "object", field{"key", key}); err != nil {
		return err
	}
	var value []byte
	var lease int64
	if p.Moment.isNow() {
		kv, err := c.get(r.Context(), []byte(key))
		if err != nil {
			return err
		}
		if kv == nil {
			return notFound{errNotFound, key}
		}
		value = kv.Value
		lease = kv.Lease
		p.Create = kv.CreateRevision
		p.Mod = kv.ModRevision
		p.Version = kv.Version
	} else {
		v, err := c.versionAt(r, []byte(key), &p.Moment)
		if err != nil {
			return err
		}
		if v == nil {
			return notFoundAt(p.Moment.Head, key)
		}
		value = v.Value
		lease = v.Lease
		p.Create = v.CreateRevision
		p.Mod = v.Revision
		p.Version = v.Version
		p.ModifiedMillis = v.Time
	}
	if p.ModifiedMillis == 0 {
		if p.ModifiedMillis, err = c.revisionTime(r.Context(), p.Mod); err != nil {
			return err
		}
	}
	if p.CreatedMillis, err = c.revisionTime(r.Context(), p.Create); err != nil {
		return err
	}
	p.Bytes = int64(len(value))
	if lease != 0 {
		p.Lease = fmt.Sprintf("%x", lease)
	}
	p.IsSecret = c.isSecretKey([]byte(key))
	p.show(value, r.URL.Query().Get("reveal") == "yes")
	if p.Kind != "" && !p.Moment.isNow() {
		_, at := revisionsAround(p.Moment.Head, p.Mod)
		p.RestoreCommand = c.restoreCommand(key, at, value)
	}
	return nil
}

func folderOf(key string) string { return key[:strings.LastIndexByte(key, '/')+1] }

// show fills in the page to display the given value. It hides secrets unless the reveal argument is true.
func (p *objectPage) show(value []byte, reveal bool) {
	obj, err := objects.DecodeLimited(value)
	p.IsSecret = p.IsSecret || mayBeSecret(value, obj, err)
	p.Redacted = p.IsSecret && !reveal
	var enc *objects.EncryptedError
	switch {
	case errors.As(err, &enc):
		p.Note = err.Error()
		p.Redacted = false
		return
	case err != nil && !errors.Is(err, objects.ErrNotObject):
		p.Note = err.Error()
	}
	switch {
	case obj != nil && (!p.Redacted || objects.IsSecret(obj)):
		p.Kind = obj.GetKind()
		if fields, ok, _ := unstructured.NestedFieldNoCopy(obj.Object, "metadata", "managedFields"); ok {
			p.ManagedFields, p.Truncated = asYAML(fields)
			unstructured.RemoveNestedField(obj.Object, "metadata", "managedFields")
		}
		if p.Redacted {
			objects.RedactSecret(obj)
		}
		text, truncated := asYAML(obj.Object)
		p.Text = text
		p.Truncated = p.Truncated || truncated
	case !p.Redacted:
		p.Text, p.Truncated = textOrHexDump(value, maxShownBytes)
	}
}

// mayBeSecret reports whether a value might be a Secret, given the results of decoding it.
func mayBeSecret(value []byte, obj *unstructured.Unstructured, err error) bool {
	if !errors.Is(err, objects.ErrTooComplex) {
		return objects.IsSecret(obj)
	}
	plain, _ := objects.Decompress(value)
	return bytes.Contains(plain, []byte("Secret"))
}

func (c *console) isSecretKey(key []byte) bool { return search.IsSecretKey(c.Planes, c.prefix, key) }
