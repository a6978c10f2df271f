// Runs the load of ../clients.py against JetStream, with NATS's own client.
//
// The arguments are the load as JSON and the servers' URLs, which are also their names. It prints
// an empty line before and after the measurement, and then the latencies in seconds, as JSON.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

type load struct {
	Kind, Name                                  string
	Publishers, Inflight, Rate, Window, Payload int
	WarmUp                                      float64 `json:"warm_up"`
	Seconds                                     float64
}

var epoch = time.Now()

type latencies struct {
	mutex   sync.Mutex
	seconds []float64
}

func (l *latencies) record(payload []byte) {
	latency := time.Since(epoch) - time.Duration(binary.BigEndian.Uint64(payload))
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.seconds = append(l.seconds, latency.Seconds())
}

func (l *latencies) take() []float64 {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	seconds := l.seconds
	l.seconds = nil
	return seconds
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// Requests fail or go unanswered during elections.
func retry[T any](request func(context.Context) (T, error)) T {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		value, err := request(ctx)
		cancel()
		if err == nil || time.Since(epoch) > time.Minute {
			return must(value, err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func connect(address string, options ...jetstream.JetStreamOpt) jetstream.JetStream {
	return must(jetstream.New(must(nats.Connect(address)), options...))
}

// Creates the stream and its consumer, and returns the server that leads both.
func create(js jetstream.JetStream, l load) string {
	config := jetstream.StreamConfig{Name: l.Name, Subjects: []string{l.Name + ".*"}, Replicas: 3}
	if l.Kind == "queue" {
		config.Retention = jetstream.WorkQueuePolicy
	}
	stream := retry(func(ctx context.Context) (jetstream.Stream, error) {
		return js.CreateStream(ctx, config)
	})
	consumer := retry(func(ctx context.Context) (jetstream.Consumer, error) {
		config := jetstream.ConsumerConfig{Durable: "reader", MaxAckPending: l.Window}
		return stream.CreateConsumer(ctx, config)
	})
	return retry(func(ctx context.Context) (string, error) {
		info, err := stream.Info(ctx)
		if err != nil {
			return "", err
		}
		leader := info.Cluster.Leader
		if leader != "" && retry(consumer.Info).Cluster.Leader == leader {
			return leader, nil
		}
		subject := "$JS.API.CONSUMER.LEADER.STEPDOWN." + l.Name + ".reader"
		check(js.Conn().PublishRequest(
			subject, nats.NewInbox(), fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, leader)))
		return "", fmt.Errorf("%s does not lead the consumer", leader)
	})
}

func publish(address string, index int, l load, window chan struct{}, acks *latencies) {
	inflight := make(chan struct{}, l.Inflight)
	onAck := func(_ jetstream.JetStream, message *nats.Msg, _ *jetstream.PubAck) {
		acks.record(message.Data)
		<-inflight
	}
	onError := func(_ jetstream.JetStream, _ *nats.Msg, err error) { check(err) }
	js := connect(address,
		jetstream.WithPublishAsyncAckHandler(onAck), jetstream.WithPublishAsyncErrHandler(onError))
	subject := fmt.Sprintf("%s.%d", l.Name, index)
	due := time.Since(epoch)
	for {
		inflight <- struct{}{}
		window <- struct{}{}
		if l.Rate == 0 {
			due = time.Since(epoch)
		} else {
			due += time.Second / time.Duration(l.Rate)
		}
		// time.Sleep can be a millisecond late, which would count as latency.
		for time.Since(epoch) < due {
			pause := syscall.NsecToTimespec(int64(due - time.Since(epoch)))
			_ = syscall.Nanosleep(&pause, nil)
		}
		payload := make([]byte, l.Payload)
		binary.BigEndian.PutUint64(payload, uint64(due))
		must(js.PublishAsync(subject, payload))
	}
}

func main() {
	var l load
	check(json.Unmarshal([]byte(os.Args[1]), &l))
	servers := os.Args[2:]
	leader := create(connect(servers[0]), l)
	followers := slices.DeleteFunc(servers, func(server string) bool { return server == leader })

	var acks, deliveries latencies
	window := make(chan struct{}, l.Window)
	reader := must(connect(followers[0]).Consumer(context.Background(), l.Name, "reader"))
	must(reader.Consume(func(message jetstream.Msg) {
		deliveries.record(message.Data())
		check(message.Ack())
		<-window
	}, jetstream.PullMaxMessages(l.Window)))
	for index := range l.Publishers {
		go publish(followers[1], index, l, window, &acks)
	}

	time.Sleep(time.Duration(l.WarmUp * float64(time.Second)))
	acks.take()
	deliveries.take()
	fmt.Println()
	time.Sleep(time.Duration(l.Seconds * float64(time.Second)))
	result := map[string][]float64{"acks": acks.take(), "deliveries": deliveries.take()}
	fmt.Println()
	check(json.NewEncoder(os.Stdout).Encode(result))
}
