package codec_test

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"reflect"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/evaluate/codec"
)

const rounds = 3000

func TestOpsRoundTrip(t *testing.T) {
	for seed := range uint64(rounds) {
		op := newMaker(seed).op()
		dst := []byte("before")
		b := codec.AppendOp(dst, op)
		require.Equal(t, "before", string(b[:len(dst)]))
		got, err := codec.DecodeOp(b[len(dst):])
		require.NoError(t, err, "seed %d", seed)
		require.Equal(t, op, got, "seed %d", seed)
	}
}

func TestResultsRoundTrip(t *testing.T) {
	for seed := range uint64(rounds) {
		r := newMaker(seed).result(3)
		b := codec.AppendResult(nil, &r)
		got, err := codec.DecodeResult(b)
		require.NoError(t, err, "seed %d", seed)
		require.Equal(t, r, got, "seed %d", seed)
	}
}

// zeroOps returns the zero value of each kind of op.
func zeroOps() []evaluate.Op {
	return []evaluate.Op{
		&evaluate.Range{}, &evaluate.Put{}, &evaluate.DeleteRange{}, &evaluate.Txn{}, &evaluate.Compact{},
		&evaluate.LeaseGrant{}, &evaluate.LeaseRevoke{}, &evaluate.LeaseCheckpoint{}, &evaluate.Records{},
		&evaluate.Import{},
	}
}

// TestEveryKindIsEncoded checks that zeroOps lists every type of op.
func TestEveryKindIsEncoded(t *testing.T) {
	// Parse the source of package evaluate: reflection cannot list the types that implement an interface.
	pkgs, err := parser.ParseDir(token.NewFileSet(), "..", nil, 0) //nolint:staticcheck // Build tags do not matter here.
	require.NoError(t, err)
	var declared []string
	for _, pkg := range pkgs {
		for _, file := range pkg.Files {
			for _, decl := range file.Decls {
				if f, ok := decl.(*ast.FuncDecl); ok && f.Recv != nil && f.Name.Name == "isOp" {
					star, ok := f.Recv.List[0].Type.(*ast.StarExpr)
					require.True(t, ok)
					declared = append(declared, star.X.(*ast.Ident).Name)
				}
			}
		}
	}
	var known []string
	for _, op := range zeroOps() {
		known = append(known, reflect.TypeOf(op).Elem().Name())
		got, err := codec.DecodeOp(codec.AppendOp(nil, op))
		require.NoError(t, err)
		require.Equal(t, op, got)
	}
	slices.Sort(declared)
	slices.Sort(known)
	require.Equal(t, declared, known)
}

// TestEveryFieldIsEncoded sets one field of an op at a time, including nested fields, and checks that the
// field survives encoding and decoding.
func TestEveryFieldIsEncoded(t *testing.T) {
	for _, op := range zeroOps() {
		eachField(t, reflect.TypeOf(op).Elem(), func(path string, v reflect.Value) {
			op := v.Addr().Interface().(evaluate.Op)
			got, err := codec.DecodeOp(codec.AppendOp(nil, op))
			require.NoError(t, err, path)
			require.Equal(t, op, got, path)
		})
	}
}

func TestEveryFieldOfAResultIsEncoded(t *testing.T) {
	eachField(t, reflect.TypeFor[evaluate.Result](), func(path string, v reflect.Value) {
		r := v.Addr().Interface().(*evaluate.Result)
		got, err := codec.DecodeResult(codec.AppendResult(nil, r))
		require.NoError(t, err, path)
		require.Equal(t, *r, got, path)
	})
}

// eachField calls f for each field of the struct type typ, including nested fields. Each call gets a new struct with
// only that field set.
func eachField(t *testing.T, typ reflect.Type, f func(path string, v reflect.Value)) {
	t.Helper()
	for i := range typ.NumField() {
		field := typ.Field(i)
		if !field.IsExported() {
			require.Equal(t, reflect.TypeFor[mvccpb.KeyValue](), typ, "%s.%s cannot be set", typ, field.Name)
			continue
		}
		for path, value := range sampleValues(t, field.Type, typ) {
			v := reflect.New(typ).Elem()
			v.Field(i).Set(value)
			f(typ.Name()+"."+field.Name+path, v)
		}
	}
}

// sampleValues returns non-zero values for a field, given the types of the field and of its struct.
func sampleValues(t *testing.T, typ, parent reflect.Type) map[string]reflect.Value {
	t.Helper()
	v := reflect.New(typ).Elem()
	out := map[string]reflect.Value{}
	switch typ.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String:
		v.SetString("x")
	case reflect.Int8: // An enumeration has no negative values.
		v.SetInt(1)
	case reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(1)
		negative := reflect.New(typ).Elem()
		negative.SetInt(-5)
		out["=-5"] = negative
	case reflect.Slice:
		if typ.Elem().Kind() == reflect.Uint8 {
			v.SetBytes([]byte("x"))
			break
		}
		for path, elem := range sampleValues(t, typ.Elem(), parent) {
			out["[]"+path] = reflect.Append(v, elem)
		}
		return out
	case reflect.Pointer:
		for path, elem := range sampleValues(t, typ.Elem(), parent) {
			p := reflect.New(typ.Elem())
			p.Elem().Set(elem)
			out[path] = p
		}
		return out
	case reflect.Struct:
		if typ == parent { // Stop the recursion at a Result within a Result.
			v.FieldByName("Revision").SetInt(1)
			break
		}
		eachField(t, typ, func(path string, v reflect.Value) { out["."+path] = v })
		return out
	case reflect.Interface:
		v.Set(reflect.ValueOf(&evaluate.DeleteRange{Key: []byte("k")}))
	default:
		t.Fatalf("cannot generate a value of type %s", typ)
	}
	out[""] = v
	return out
}

// TestEmptyIsNil checks how empty but non-nil fields are decoded.
func TestEmptyIsNil(t *testing.T) {
	got, err := codec.DecodeOp(codec.AppendOp(nil, &evaluate.Range{Key: []byte("k"), End: []byte{}}))
	require.NoError(t, err)
	require.Equal(t, &evaluate.Range{Key: []byte("k")}, got)
	got, err = codec.DecodeOp(codec.AppendOp(nil, &evaluate.Put{Key: []byte("k"), Value: []byte{}}))
	require.NoError(t, err)
	require.Equal(t, &evaluate.Put{Key: []byte("k")}, got)
	r, err := codec.DecodeResult(codec.AppendResult(nil, &evaluate.Result{KVs: []*mvccpb.KeyValue{}, Responses: []evaluate.Result{}}))
	require.NoError(t, err)
	require.Equal(t, evaluate.Result{}, r)
}

// TestDecodedBytesAliasInput checks that decoded byte strings alias the input, and that appending to one does
// not overwrite the next.
func TestDecodedBytesAliasInput(t *testing.T) {
	b := codec.AppendOp(nil, &evaluate.Put{Key: []byte("key"), Value: []byte("value")})
	op, err := codec.DecodeOp(b)
	require.NoError(t, err)
	put := op.(*evaluate.Put)
	require.Same(t, &b[bytes.Index(b, []byte("value"))], &put.Value[0])
	_ = append(put.Key, "overwritten"...)
	require.Equal(t, "value", string(put.Value))
}

func nested(depth int) evaluate.Op {
	var op evaluate.Op = &evaluate.Put{Key: []byte("k")}
	for range depth {
		op = &evaluate.Txn{Failure: []evaluate.Op{op}}
	}
	return op
}

func nestedResult(depth int) evaluate.Result {
	r := evaluate.Result{Revision: 7}
	for range depth {
		r = evaluate.Result{Responses: []evaluate.Result{r}}
	}
	return r
}

func TestDepthIsBounded(t *testing.T) {
	op := nested(evaluate.MaxTxnDepth)
	got, err := codec.DecodeOp(codec.AppendOp(nil, op))
	require.NoError(t, err)
	require.Equal(t, op, got)
	_, err = codec.DecodeOp(codec.AppendOp(nil, nested(evaluate.MaxTxnDepth+1)))
	require.ErrorIs(t, err, codec.ErrMalformed)

	r := nestedResult(evaluate.MaxTxnDepth)
	gotResult, err := codec.DecodeResult(codec.AppendResult(nil, &r))
	require.NoError(t, err)
	require.Equal(t, r, gotResult)
	r = nestedResult(evaluate.MaxTxnDepth + 1)
	_, err = codec.DecodeResult(codec.AppendResult(nil, &r))
	require.ErrorIs(t, err, codec.ErrMalformed)
}

func TestUnknownIsRefused(t *testing.T) {
	put := codec.AppendOp(nil, &evaluate.Put{Key: []byte("k")})
	compare := func(c evaluate.Compare) []byte {
		return codec.AppendOp(nil, &evaluate.Txn{Compare: []evaluate.Compare{c}})
	}
	for name, b := range map[string][]byte{
		"nothing":               {},
		"version":               append([]byte{2}, put[1:]...),
		"kind":                  {1, 99},
		"put's flags":           {1, 2, 1 << 3, 1, 'k', 0, 0},
		"trailing bytes":        append(slices.Clone(put), 0),
		"a length past the end": {1, 3, 0, 200, 'k', 0},
		"a count past the end":  {1, 4, 0xff, 0xff, 0xff, 0xff, 0x0f},
		"a number past 64 bits": {1, 5, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1},
		"a grant in a txn":      {1, 4, 0, 1, 6, 1, 1, 1, 0},
		"sort target":           codec.AppendOp(nil, &evaluate.Range{SortTarget: evaluate.SortByValue + 1}),
		"sort order":            codec.AppendOp(nil, &evaluate.Range{SortOrder: -1}),
		"compare target":        compare(evaluate.Compare{Target: evaluate.CompareLease + 1}),
		"compare result":        compare(evaluate.Compare{Result: evaluate.CompareNotEqual + 1}),
	} {
		_, err := codec.DecodeOp(b)
		require.ErrorIs(t, err, codec.ErrMalformed, name)
	}
	for n := range put {
		_, err := codec.DecodeOp(put[:n])
		require.ErrorIs(t, err, codec.ErrMalformed, "truncated to %d bytes", n)
	}
	require.Panics(t, func() { codec.AppendOp(nil, nil) })
}

// TestAnnouncedCountsAllocateLittle decodes requests that announce a huge list but contain only junk. The
// decoder must not allocate memory for the announced length.
func TestAnnouncedCountsAllocateLittle(t *testing.T) {
	const size = 16 << 20
	junk := bytes.Repeat([]byte{0xff}, size)
	for name, head := range map[string][]byte{
		"compares":   {1, 4, 0x80, 0x80, 0x80, 0x01},
		"success":    {1, 4, 0, 0x80, 0x80, 0x80, 0x01},
		"checkpoint": {1, 8, 0x80, 0x80, 0x80, 0x01},
	} {
		b := append(head, junk...)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := codec.DecodeOp(b)
		runtime.ReadMemStats(&after)
		require.ErrorIs(t, err, codec.ErrMalformed, name)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(1<<20), name)
	}
}

func FuzzDecodeOp(f *testing.F) {
	for seed := range uint64(50) {
		f.Add(codec.AppendOp(nil, newMaker(seed).op()))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		op, err := codec.DecodeOp(b)
		if err != nil {
			require.Nil(t, op)
			require.ErrorIs(t, err, codec.ErrMalformed)
			return
		}
		again, err := codec.DecodeOp(codec.AppendOp(nil, op))
		require.NoError(t, err)
		require.Equal(t, op, again)
	})
}

func FuzzDecodeResult(f *testing.F) {
	for seed := range uint64(50) {
		r := newMaker(seed).result(2)
		f.Add(codec.AppendResult(nil, &r))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := codec.DecodeResult(b)
		if err != nil {
			require.Zero(t, r)
			require.ErrorIs(t, err, codec.ErrMalformed)
			return
		}
		again, err := codec.DecodeResult(codec.AppendResult(nil, &r))
		require.NoError(t, err)
		require.Equal(t, r, again)
	})
}

// guardedPut returns the transaction with which kube-apiserver writes.
func guardedPut() *evaluate.Txn {
	key := []byte("/registry/pods/default/some-deployment-5d8f7c9b4d-x7k2p")
	return &evaluate.Txn{
		Compare: []evaluate.Compare{{Target: evaluate.CompareMod, Key: key, Number: 123456}},
		Success: []evaluate.Op{&evaluate.Put{Key: key, Value: bytes.Repeat([]byte("v"), 1000)}},
		Failure: []evaluate.Op{&evaluate.Range{Key: key}},
	}
}

func list(n int) *evaluate.Result {
	r := &evaluate.Result{Revision: 123456, Count: int64(n)}
	for i := range n {
		r.KVs = append(r.KVs, &mvccpb.KeyValue{
			Key:   fmt.Appendf(nil, "/registry/pods/default/some-deployment-5d8f7c9b4d-%05d", i),
			Value: bytes.Repeat([]byte("v"), 1000), CreateRevision: 100000, ModRevision: 123456, Version: 7,
		})
	}
	return r
}

func BenchmarkAppendTxn(b *testing.B) {
	op := guardedPut()
	buf := make([]byte, 0, 4096)
	b.ReportAllocs()
	for b.Loop() {
		buf = codec.AppendOp(buf[:0], op)
	}
	b.ReportMetric(float64(len(buf)), "encoded-bytes")
}

func BenchmarkDecodeTxn(b *testing.B) {
	encoded := codec.AppendOp(nil, guardedPut())
	b.ReportAllocs()
	for b.Loop() {
		if _, err := codec.DecodeOp(encoded); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkAppendList(b *testing.B) {
	r := list(500)
	buf := make([]byte, 0, 1<<20)
	b.ReportAllocs()
	for b.Loop() {
		buf = codec.AppendResult(buf[:0], r)
	}
	b.SetBytes(int64(len(buf)))
}

func BenchmarkDecodeList(b *testing.B) {
	encoded := codec.AppendResult(nil, list(500))
	b.SetBytes(int64(len(encoded)))
	b.ReportAllocs()
	for b.Loop() {
		if _, err := codec.DecodeResult(encoded); err != nil {
			b.Fatal(err)
		}
	}
}
