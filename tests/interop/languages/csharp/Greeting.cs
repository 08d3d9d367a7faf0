// Tests publish, get, consume and a broker error with Debian's C# client, which uses AMQP 0-8.
using System;
using System.Text;
using RabbitMQ.Client;
using RabbitMQ.Client.Events;

class Greeting
{
    static void Main(string[] arguments)
    {
        var factory = new ConnectionFactory { Address = arguments[0] };
        using (IConnection connection = factory.CreateConnection())
        using (IModel channel = connection.CreateModel())
        {
            channel.QueueDeclare("greetings");
            channel.BasicPublish("", "greetings", null, Encoding.UTF8.GetBytes("hello"));
            BasicGetResult got = channel.BasicGet("greetings", false);
            Console.WriteLine(Encoding.UTF8.GetString(got.Body));
            channel.BasicAck(got.DeliveryTag, false);

            var consumer = new QueueingBasicConsumer(channel);
            channel.BasicConsume("greetings", null, consumer);
            channel.BasicPublish("", "greetings", null, Encoding.UTF8.GetBytes("again"));
            var delivery = (BasicDeliverEventArgs)consumer.Queue.Dequeue();
            Console.WriteLine(Encoding.UTF8.GetString(delivery.Body));

            try { channel.BasicGet("missing", true); }
            catch (Exception error) { Console.WriteLine(error.Message); }
        }
        Console.WriteLine("closed");
    }
}
