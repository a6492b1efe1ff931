package decrypt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apiserver/pkg/server/options/encryptionconfig"
	"k8s.io/apiserver/pkg/storage/value"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// Keys holds the providers of an EncryptionConfiguration.
type Keys struct {
	transformers encryptionconfig.StaticTransformers
	// kmsErr is the reason why a KMS plugin does not work, or nil.
	kmsErr error
}

// Load reads the file of kube-apiserver's --encryption-provider-config. Connections to KMS plugins stay open until ctx
// is done.
func Load(ctx context.Context, path string) (*Keys, error) {
	if strings.Contains(path, "providers") && strings.ContainsAny(path, "\n{") {
		return nil, errors.New("the value must be the name of a file, not its content")
	}
	config, err := encryptionconfig.LoadEncryptionConfig(ctx, path, false, "pebbledash")
	if unreadable, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, unreadable
	}
	if err != nil {
		return nil, withoutContent(err)
	}
	k := &Keys{transformers: config.Transformers}
	// A KMS v2 provider decrypts only after a successful check. A failure matters only for that provider's values.
	for _, c := range config.HealthChecks {
		k.kmsErr = cmp.Or(k.kmsErr, c.Check(new(http.Request).WithContext(ctx)))
	}
	return k, nil
}

// harmless matches the parts of k8s.io/apiserver's errors that cannot come from a key: positions, and fixed phrases.
var harmless = regexp.MustCompile(strings.Join([]string{
	`line \d+`,
	`resources\[\d+\](\.(resources|providers|aescbc|aesgcm|secretbox|identity|kms|keys|name|secret|endpoint|timeout|apiVersion|cachesize)\b(\[\d+\])?)*`,
	`(unknown|duplicate) field`, `(Required|Invalid|Unsupported|Duplicate) value`, `'(Kind|apiVersion)' is missing`,
	`secrets must be base64 encoded`, `secret is not of the expected length`, `more than one provider`, `KMSv1 is deprecated`,
}, "|"))

// withoutContent rebuilds an error from its harmless parts. The rest may quote any piece of the file, in any encoding.
func withoutContent(err error) error {
	parts := append([]string{"the file is not a valid EncryptionConfiguration"}, harmless.FindAllString(err.Error(), 8)...)
	return errors.New(strings.Join(parts, ": ") + "; compare it with kube-apiserver's file (details are hidden, because they may quote keys)")
}

// Decrypt returns the plain form of an encrypted value. The key must be the one in the store, because most providers
// authenticate it.
func (k *Keys) Decrypt(ctx context.Context, key, stored []byte) ([]byte, error) {
	// Try the providers of all resources, because the file may have changed since the value was written. A provider
	// refuses at once a value that does not name it.
	var failures []string
	for _, t := range k.transformers {
		plain, err := transform(ctx, t, key, stored)
		if err != nil {
			failures = append(failures, err.Error())
			continue
		}
		// aescbc has no checksum, so a wrong key can yield noise.
		if obj, err := objects.Decode(plain); obj != nil || errors.Is(err, objects.ErrTooComplex) {
			return plain, nil
		}
		failures = append(failures, "the result is not an object")
	}
	slices.Sort(failures)
	if k.kmsErr != nil && bytes.HasPrefix(stored, []byte("k8s:enc:kms:")) {
		return nil, fmt.Errorf("the KMS plugin does not work; run the command on a machine that has its socket: %w", k.kmsErr)
	}
	_, encrypted := objects.Decode(stored)
	return nil, fmt.Errorf("%w, and the file lacks that key or has another one of its name: %s", encrypted, strings.Join(slices.Compact(failures), "; "))
}

func transform(ctx context.Context, t value.Transformer, key, stored []byte) (plain []byte, err error) {
	defer func() {
		if recover() != nil { // aescbc panics if a value ends after its initialization vector.
			err = errors.New("the value is malformed")
		}
	}()
	plain, _, err = t.TransformFromStorage(ctx, bytes.Clone(stored), value.DefaultContext(key))
	return plain, err
}
