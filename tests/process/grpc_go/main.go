// This program checks a DynaKV node with grpc-go. tests/process/test_grpc_clients.py runs it.
//
// Usage: grpcgo CHECK ADDRESS. It exits with status 1 if the check fails. It has no generated code,
// because it gets the message types from the node through reflection.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	health "google.golang.org/grpc/health/grpc_health_v1"
	reflection "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

const (
	serviceName   = "dynakv.v1.KVStore"
	valueBytesMax = 8 << 20
	writers       = 32
)

type fields map[string]any

type client struct {
	connection *grpc.ClientConn
	service    protoreflect.ServiceDescriptor
}

func must[T any](value T, err error) T {
	require(err == nil, "unexpected error: %v", err)
	return value
}

func require(condition bool, format string, arguments ...any) {
	if !condition {
		log.Fatalf(format, arguments...)
	}
}

// connect opens a connection and loads the definition of the service through reflection.
func connect(ctx context.Context, address string) client {
	connection := must(grpc.NewClient(address,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(32<<20))))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream := must(reflection.NewServerReflectionClient(connection).ServerReflectionInfo(ctx))
	symbol := reflection.ServerReflectionRequest_FileContainingSymbol{FileContainingSymbol: serviceName}
	must(0, stream.Send(&reflection.ServerReflectionRequest{MessageRequest: &symbol}))
	var files descriptorpb.FileDescriptorSet
	for _, encoded := range must(stream.Recv()).GetFileDescriptorResponse().FileDescriptorProto {
		file := new(descriptorpb.FileDescriptorProto)
		must(0, proto.Unmarshal(encoded, file))
		files.File = append(files.File, file)
	}
	service := must(must(protodesc.NewFiles(&files)).FindDescriptorByName(serviceName))
	return client{connection, service.(protoreflect.ServiceDescriptor)}
}

func (c client) call(ctx context.Context, name string, values fields, options ...grpc.CallOption) (*dynamicpb.Message, error) {
	method := c.service.Methods().ByName(protoreflect.Name(name))
	request, response := dynamicpb.NewMessage(method.Input()), dynamicpb.NewMessage(method.Output())
	for field, value := range values {
		request.Set(method.Input().Fields().ByTextName(field), protoreflect.ValueOf(value))
	}
	return response, c.connection.Invoke(ctx, "/"+serviceName+"/"+name, request, response, options...)
}

func (c client) put(ctx context.Context, key string, value []byte, options ...grpc.CallOption) error {
	_, err := c.call(ctx, "Put", fields{"key": []byte(key), "value": value, "skip_old_value": true}, options...)
	return err
}

func (c client) get(ctx context.Context, key string) []byte {
	response := must(c.call(ctx, "Get", fields{"key": []byte(key)}))
	return response.Get(response.Descriptor().Fields().ByName("value")).Bytes()
}

// watch returns a health stream that has reported SERVING.
func (c client) watch(ctx context.Context) health.Health_WatchClient {
	stream := must(health.NewHealthClient(c.connection).Watch(ctx, &health.HealthCheckRequest{}))
	state := must(stream.Recv()).Status
	require(state == health.HealthCheckResponse_SERVING, "the node is %v", state)
	return stream
}

// retryAdvice returns the entry "retry" of an error's details, or "" if there is none.
func retryAdvice(err error) string {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Domain == "dynakv" {
			return info.Metadata["retry"]
		}
	}
	return ""
}

func requireError(err error, code codes.Code, advice string) {
	require(status.Code(err) == code && retryAdvice(err) == advice,
		"expected %v with the advice %q, but got %v with %q", code, advice, err, retryAdvice(err))
}

func checkValues(ctx context.Context, c client) {
	random := make([]byte, valueBytesMax)
	must(rand.Read(random))
	for _, options := range [][]grpc.CallOption{nil, {grpc.UseCompressor(gzip.Name)}} {
		for _, value := range [][]byte{{}, random[:100], make([]byte, valueBytesMax), random} {
			must(0, c.put(ctx, "go", value, options...))
			require(bytes.Equal(c.get(ctx, "go"), value), "a value of %d bytes changed", len(value))
		}
		requireError(c.put(ctx, "go", make([]byte, valueBytesMax+1), options...), codes.InvalidArgument, "never")
		requireError(c.put(ctx, "go", make([]byte, 33<<20), options...), codes.ResourceExhausted, "never")
	}
	requireError(c.put(ctx, "", nil), codes.InvalidArgument, "never")
}

func checkDeadlinesAndCancellation(ctx context.Context, c client) {
	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	stream, err := health.NewHealthClient(c.connection).Watch(short, &health.HealthCheckRequest{})
	for err == nil {
		_, err = stream.Recv()
	}
	requireError(err, codes.DeadlineExceeded, "")
	// A connection has 1,024 calls at most, so this would block if cancelled calls stayed open.
	for range 1100 {
		watching, cancel := context.WithCancel(ctx)
		stream := c.watch(watching)
		cancel()
		_, err := stream.Recv()
		requireError(err, codes.Canceled, "")
	}
	// These calls end at every stage, from before their headers to after their response.
	for i := range 100 {
		writing, cancel := context.WithTimeout(ctx, time.Duration(i)*50*time.Microsecond)
		_ = c.put(writing, "cancelled", make([]byte, 200_000))
		cancel()
	}
	must(0, c.put(ctx, "go", []byte("after")))
}

// checkShutdown writes until the node has stopped. It prints "loaded" when the node should get its
// SIGTERM, and then one line for each write, with the outcome and the key.
func checkShutdown(ctx context.Context, c client) {
	watching, stopWatching := context.WithCancel(ctx)
	stream := c.watch(watching)
	var group sync.WaitGroup
	var acknowledged atomic.Int64
	outcomes := make([]bytes.Buffer, writers)
	for writer := range writers {
		group.Go(func() {
			for i := 0; ; i++ {
				key := fmt.Sprintf("%d-%d", writer, i)
				err := c.put(ctx, key, []byte(key))
				if err == nil {
					fmt.Fprintln(&outcomes[writer], "acknowledged", key)
					if acknowledged.Add(1) == 500 {
						fmt.Println("loaded")
					}
					continue
				}
				require(status.Code(err) == codes.Unavailable, "ambiguous error: %v", err)
				fmt.Fprintln(&outcomes[writer], "refused", key)
				if retryAdvice(err) != "safe" {
					// Any other message could mean that the connection broke during the call.
					text := []byte(err.Error())
					require(bytes.Contains(text, []byte("while dialing")) ||
						bytes.Contains(text, []byte("server preface")) ||
						bytes.Contains(text, []byte("client preface")), "ambiguous error: %v", err)
					return
				}
			}
		})
	}
	state := must(stream.Recv()).Status
	require(state == health.HealthCheckResponse_NOT_SERVING, "the node is %v", state)
	stopWatching()
	group.Wait()
	for writer := range writers {
		fmt.Print(outcomes[writer].String())
	}
}

func main() {
	checks := map[string]func(context.Context, client){
		"values":    checkValues,
		"deadlines": checkDeadlinesAndCancellation,
		"shutdown":  checkShutdown,
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	checks[os.Args[1]](ctx, connect(ctx, os.Args[2]))
}
